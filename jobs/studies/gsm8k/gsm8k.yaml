# Grade-school math with RAFT, measured on GSM8K's test split. ../README.md has the method and the results.
name: gsm8k
seed: 1
model: ibm-granite/granite-4.0-350m

prompts:
  train: {path: openai/gsm8k, config: main, split: train, limit: 256}

sample:
  num_candidates: 4
  temperature: 0.7
  max_tokens: 320
  engine: {kind: vllm, max_model_len: 1024, kv_cache_gib: 3}

reward: math
select: {kind: top_k, num_accepted: 2, min_reward: 1}
pair: none

train:
  loss: cross_entropy
  learning_rate: 1.0e-4
  batch_size: 8
  adapter: {kind: lora}

evaluate:
  benchmarks:
    - {name: gsm8k, max_tokens: 320, prompt_template: "{question}"}

compute:
  runner: local
  shard_size: 16
  train: {num_workers: 1}
