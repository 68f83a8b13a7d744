# A real engine, so that each round's responses depend on the weights of the round before.
extends: run.yaml
name: evaluated-rounds
sample:
  engine: {kind: transformers, dtype: float32}
  max_tokens: 4
  temperature: 1.0
  top_k: 0
reward: {kind: function, function: "letters:fraction"}
train: {learning_rate: 1.0e-2, batch_size: 4, num_epochs: 2}
evaluate: {num_samples: 8, drift: {max_tokens: 2}}
rounds: {num: 3}
track: parts:Killer
compute: {shard_size: 64}
