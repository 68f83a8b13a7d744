# The paper's pairwise ranker, from the three widest pairs of each input that people rated.
name: t5-ranker
seed: 1
model: google/flan-t5-small
kind: ranker
data:
  train: {path: data/human-train-widest.jsonl}
  evaluation: {path: data/human-heldout-widest.jsonl}
train: {learning_rate: 3.0e-4, batch_size: 8, precision: float32, checkpoint_every_steps: 0}
compute: {runner: local}
