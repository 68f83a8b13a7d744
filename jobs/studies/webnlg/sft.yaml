# The model that RSO starts from: one epoch on 1,000 references. See rayflow/docs/evidence.md.
name: webnlg-sft
seed: 1
model: HuggingFaceTB/SmolLM2-135M-Instruct
source: targets
prompts: {train: {path: data/study-sft.jsonl, chat: false}}
train:
  loss: {kind: sft, length_normalized: true}
  learning_rate: 2.0e-4
  batch_size: 8
  precision: float32
  checkpoint_every_steps: 0
compute:
  encode: {num_cpus: 0.25}
  train: {num_workers: 1, num_cpus: 1}
