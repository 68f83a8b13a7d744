# What all methods share: the paper's sampling, 25 optimizer steps, and three trials of the learning rate.
name: shared
model: runs/t5-sft/03-train/model
prompts:
  train: {path: data/study-rso.jsonl, chat: false, limit: 100}
  validation: {path: data/study-validation.jsonl, chat: false, limit: 100}
sample: {num_candidates: 64, temperature: 0.7, top_k: 40, max_tokens: 96, engine: {kind: transformers, dtype: float32}}
# The T5 ranker takes three times as long, and is no better: see reward-models.md.
reward: {kind: ranker, model: runs/minilm-ranker/04-train/model, batch_tokens: 2048}
select: {kind: rejection, beta: 0.5, num_accepted: 8}
pair: {kind: first_round}
reference: {source: sampler, precision: float32}
train:
  # At the paper's gamma of 0.05, all three losses would stay the same straight line in so few steps.
  loss: {kind: sigmoid_norm, gamma: 0.3}
  learning_rate: [1.0e-4, 3.0e-4, 1.0e-3]
  batch_size: 4
  precision: float32
  checkpoint_every_steps: 0
  # As in the paper, the training reward's win rate alone chooses. The tables then show each method's faults.
  choose:
    scales: []
    limits: {max_drift: null, max_guard_rise: null, max_fault_rise: null, max_phrase_rise: null, min_length_ratio: null,
             allow: [truncation, loops, echo]}
evaluate: {temperature: 0, drift: null}
compute: {runner: local, shard_size: 50}
