# SFT on the policy's own samples, edited by rule. Run it from the repository's root; ../README.md has the results.
name: ifeval-edits
seed: 1
model: HuggingFaceTB/SmolLM2-135M-Instruct

prompts:
  train: {path: &prompts jobs/studies/ifeval/train.jsonl}

sample:
  seed: 1
  num_candidates: 1
  temperature: 0.6
  repetition_penalty: 1.1
  min_tokens: 24
  max_tokens: 128
  engine: {kind: "jobs.studies.ifeval.edits:EditingEngine", prompts: *prompts, dtype: float32, max_model_len: 512}

reward:
  kind: constraints
  truncated: verify
  # A draft has not read the constraints, so it does not write about them in place of the topic.
  guards: {min_words: 16, max_repetition: 0.1, max_copied: 0.3, min_topic_words: 0}
select: {kind: top_k, num_accepted: 1, min_reward: 1}
pair: none

train: {loss: sft, adapter: {rank: 32}, learning_rate: 1.0e-3, batch_size: 6, stay_close: 0.5, precision: float32, checkpoint_every_steps: 0}

evaluate:
  temperature: 0
  engine: {kind: vllm, dtype: float32, max_model_len: 2048}
  drift: {max_tokens: 128}

compute: {runner: local, shard_size: 128, sample: {in_flight: 128}}
