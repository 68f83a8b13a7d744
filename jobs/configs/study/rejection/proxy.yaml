# The proxy reads a prompt's responses once for all their pairs: a row is a prompt, and a step has 80 pairs.
extends: ../proxy.yaml
model: EleutherAI/pythia-31m
data:
  train: {path: "{preferences}", layout: groups}
  holdout_fraction: 0.1
train: {batch_size: 1, learning_rate: 3.0e-4, precision: float32}
