# Ten times the preferences of ../preferences.yaml: 80 pairs among the 32 responses to each of 200 prompts.
extends: ../preferences.yaml
prompts:
  train: [{path: jobs/prompts/study-train.jsonl}, {path: jobs/prompts/study-more.jsonl}]
pair: {kind: all_pairs, max_pairs: 80, labels: sample, temperature: 0.1}
