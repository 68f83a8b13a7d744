# RSO against the reward model from people's ratings. See rayflow/docs/evidence.md.
name: rso-seed-1
seed: 1
model: runs/webnlg-sft/03-train/model
prompts: {train: {path: data/study-rso.jsonl, chat: false, limit: 96}}
sample: {num_candidates: 64, temperature: 0.7, top_k: 40, max_tokens: 96, engine: {kind: vllm, max_model_len: 512}}
reward:
  kind: classifier
  model: runs/webnlg-reward/04-train/model
  missing_eos_penalty: 5
  # The reward model overlooks a fact that is stated twice.
  guards: {max_repetition: 0.03, penalty: 2, min_words: null, max_copied: null, min_topic_words: null}
select: {kind: rejection, beta: 1.0, num_accepted: 10}
pair: {kind: gap, eta: 0.62}     # rewards that differ by 0.49 or more
reference: {source: sampler, precision: float32}
train:
  loss: {kind: weighted_sum, parts: [{loss: {kind: dpo, gamma: 0.3}}, {loss: chosen_likelihood}]}
  learning_rate: 3.0e-5
  batch_size: 4
  precision: float32
  checkpoint_every_steps: 0
compute:
  shard_size: 16
  sample: {num_workers: 1, num_cpus: 1}
  score: {num_workers: 1, num_cpus: 0.25}
  transform: {num_cpus: 0.25}
  train: {num_workers: 1, num_cpus: 1}
