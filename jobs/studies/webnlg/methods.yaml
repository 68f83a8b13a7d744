# What the methods of methods.sh share: samples, scores, 16 optimizer steps and the search for a learning rate.
extends: rso.yaml
name: rso-dpo
prompts:
  train: {path: data/study-rso.jsonl, chat: false, limit: 32}
  validation: {path: data/study-validation.jsonl, chat: false, limit: 96}
select: {kind: rejection, beta: 0.5, num_accepted: 8}
pair: {kind: first_round}
train:
  loss: {kind: dpo, gamma: 0.3}
  learning_rate: auto
  batch_size: 2
  # Only the rate is chosen, and by chrF++ alone: the table shows each method's faults.
  choose:
    scales: []
    limits: {max_drift: null, max_guard_rise: null, max_fault_rise: null, max_phrase_rise: null, min_length_ratio: null}
evaluate: {temperature: 0, drift: null, rewards: {chrf: {kind: function, function: "measures:chrf"}}}
compute: {runner: local}
