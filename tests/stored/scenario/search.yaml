name: search
seed: 3
model: model
prompts:
  train: {path: stories.jsonl}
  evaluation: {path: held-out.jsonl}
sample:
  engine: {kind: transformers, dtype: float32}
  num_candidates: 32
  max_tokens: 4
  temperature: 1.0
  top_k: 0
reward: {kind: function, function: "letters:fraction"}
select: {kind: top_k, num_accepted: 2}
train:
  loss: sft
  learning_rate: [1.0e-5, 1.0e-1]
  batch_size: 4
  precision: float32
  checkpoint_every_steps: 2
  stay_close: 0.1
  choose:
    num_samples: 32
    scales: [0.5]
    limits: {max_drift: 5, max_fault_rise: null, max_phrase_rise: null, min_length_ratio: null}
evaluate:
  num_samples: 16
  num_resamples: 100
  drift: {max_tokens: 2}
  rewards: {again: {kind: function, function: "letters:fraction"}}
track: parts:Killer
compute: {runner: local, shard_size: 32}
