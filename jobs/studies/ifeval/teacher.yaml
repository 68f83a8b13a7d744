# For comparison with ifeval.yaml: a teacher's responses, full fine-tuning, and no stay_close.
name: ifeval-teacher
seed: 1
model: HuggingFaceTB/SmolLM2-135M-Instruct

prompts:
  train: {path: jobs/prompts/constraints-train.jsonl}
  evaluation: {path: jobs/prompts/constraints-validation.jsonl}

sample:
  max_tokens: 192
  engine: {kind: vllm, max_model_len: 2048, kv_cache_gib: 3}

reward:
  kind: constraints
  guards: {min_words: 12, max_repetition: 0.2, topic_column: topic}

train: {batch_size: 8, checkpoint_every_steps: 0}

evaluate:
  temperature: 0
  benchmarks: [ifeval]

rounds:
  num: 2
  on_harm: continue    # round 1 passes the drift limit on purpose
  overrides:
    # SFT on a teacher's right responses. The policy never meets many of the constraints by itself.
    - prompts.train_range: [0, 3000]
      sample.seed: 1
      sample.sources:
        - name: teacher
          model: ibm-granite/granite-4.0-350m
          num_candidates: 1
          temperature: 0.5
          min_tokens: 32    # or it often stops after the title
          max_tokens: 160
      select: {kind: top_k, num_accepted: 1, min_reward: 1}
      pair: none
      train.loss: cross_entropy
      train.learning_rate: 3.0e-4
      train.num_epochs: 2
      evaluate.benchmarks: []
    # DPO with an NLL term on the policy's own right and wrong responses to new prompts.
    - prompts.train_range: [3000, 3800]
      sample.num_candidates: 4
      sample.temperature: 0.7
      select: all
      pair: {kind: right_wrong, max_pairs: 1}
      train.loss: {kind: weighted_sum, parts: [{loss: {kind: sigmoid_norm, gamma: 0.1}}, {loss: chosen_likelihood}]}
      train.learning_rate: 3.0e-5

compute:
  runner: local
  shard_size: 32
  sample: {in_flight: 12}
  train: {num_workers: 1}
