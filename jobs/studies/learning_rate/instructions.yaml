# The verifier demo's task, with validation prompts and twice its test prompts. See README.md.
extends: jobs/configs/instructions.yaml
name: instructions
prompts:
  validation: {path: prompts/instructions-validation.jsonl}
  evaluation: {path: prompts/instructions-test.jsonl}
reference: {precision: float32}
train: {learning_rate: auto, num_epochs: 1, stay_close: 0}
compute: {runner: local, shard_size: 16}
