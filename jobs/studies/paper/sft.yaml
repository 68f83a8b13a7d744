# The model that every method starts from. It is not FLAN-T5, whose training mixture includes WebNLG.
name: t5-sft
seed: 1
model: google-t5/t5-small
source: targets
prompts: {train: {path: data/study-sft.jsonl, chat: false}}
train:
  loss: {kind: sft, length_normalized: true}
  learning_rate: 1.0e-3
  batch_size: 8
  precision: float32
  checkpoint_every_steps: 0
compute: {runner: local}
