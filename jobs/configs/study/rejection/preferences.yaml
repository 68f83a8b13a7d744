# Up to 80 pairs among the 64 continuations of each of 200 openings: nearly ten times those of ../preferences.yaml.
extends: ../preferences.yaml
model: EleutherAI/pythia-31m
prompts:
  train: {path: jobs/prompts/reviews-train.jsonl, chat: false}
sample: {num_candidates: 64, top_k: 40, max_tokens: 20, engine: {kind: transformers, dtype: float32}}
pair: {kind: all_pairs, max_pairs: 80, labels: sample, temperature: 0.1}
