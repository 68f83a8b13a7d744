# The reward model, from simulated ratings. See rayflow/docs/evidence.md.
name: frozen-reward
model: cross-encoder/ms-marco-MiniLM-L6-v2
kind: classifier
data: {train: {path: rating-start/pairs.jsonl}, holdout_fraction: 0.1}
train: {learning_rate: 5.0e-5, batch_size: 8, num_epochs: 3, precision: float32, checkpoint_every_steps: 0}
compute: {runner: local}
