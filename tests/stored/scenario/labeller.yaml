name: labeller
seed: 3
model: model
source: targets
prompts:
  train: {path: tickets.csv, prompt_template: "Which team? {Subject}", target_column: Category}
chat: {system: "Be good."}
sample: {engine: {kind: transformers, dtype: float32}, max_tokens: 5}
train: {loss: cross_entropy, learning_rate: 1.0e-3, batch_size: 8, precision: float32, checkpoint_every_steps: 0}
compute: {runner: local, shard_size: 64}
