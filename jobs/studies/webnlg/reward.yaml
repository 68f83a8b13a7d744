# The reward model, from people's ratings. See rayflow/docs/evidence.md.
name: webnlg-reward
seed: 1
model: cross-encoder/ms-marco-MiniLM-L6-v2
kind: classifier
data:
  train: {path: data/human-train.jsonl}
  evaluation: {path: data/human-heldout.jsonl}
train: {learning_rate: 5.0e-5, batch_size: 2, precision: float32, checkpoint_every_steps: 0}
compute:
  encode: {num_cpus: 0.25}
  train: {num_workers: 1, num_cpus: 1}
  score: {num_workers: 1, num_cpus: 1}
