# Every row takes 200 prompts, eight to a step: 25 optimizer steps. Beta is such that 24 of 64 candidates carry the weight.
extends: ../run.yaml
prompts:
  train: [{path: jobs/prompts/study-train.jsonl}, {path: jobs/prompts/study-more.jsonl}]
select: {kind: rejection, beta: {ess: 24}, num_accepted: 8}
train: {batch_size: 8}
