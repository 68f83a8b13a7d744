# Instruction following from the policy's own samples, edited by rule.
# Run it from the repository's root. ../README.md has the method and the results.
name: ifeval
seed: 1
model: HuggingFaceTB/SmolLM2-135M-Instruct

prompts:
  train: {path: &prompts jobs/studies/ifeval/train.jsonl}
  validation: {path: jobs/prompts/constraints-validation.jsonl}

sample:
  seed: 1
  num_candidates: 1
  temperature: 0.5
  repetition_penalty: 1.1
  min_tokens: 20
  max_tokens: 192
  engine: {kind: "jobs.studies.ifeval.edits:EditingEngine", prompts: *prompts, dtype: float32, max_model_len: 512}

reward:
  kind: constraints
  truncated: verify
  # Some responses are only an opening, and some repeat a sentence that has no loss.
  guards: {min_words: 8, max_repetition: 0.45, max_copied: 0.4, min_topic_words: 0}
select: {kind: top_k, num_accepted: 1, min_reward: 1}
pair: none

train:
  loss: sft
  adapter: {rank: 32}
  learning_rate: 1.2e-3
  batch_size: 6
  stay_close: 2
  precision: float32
  checkpoint_every_steps: 0
  choose: {scales: [0.5], limits: {max_drift: 0.02}}    # the unscaled adapter is within the default limit, and does harm

evaluate:
  temperature: 0
  engine: {kind: vllm, dtype: float32, max_model_len: 2048, kv_cache_gib: 5}
  drift: {prompts: {path: jobs/studies/ifeval/ordinary.jsonl}, max_tokens: 96}
  benchmarks:
    - {name: ifeval, decontaminate: false}    # a test shows that no six words in a row are shared
    - {name: untrained, path: jobs/studies/ifeval/untrained.jsonl, reward: constraints, max_tokens: 192, decontaminate: false}

compute: {runner: local, shard_size: 128, sample: {in_flight: 192}}
