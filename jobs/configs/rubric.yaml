# A rubric on a laptop: a model of 135M parameters learns to answer a customer's complaint with a short apology. A judge
# of 350M parameters grades the responses on the same machine. A judge this small can check only simple criteria: for
# real work, use a larger model. See rayflow/docs/judge-responses.md.
name: rubric
seed: 1
model: HuggingFaceTB/SmolLM2-135M-Instruct

# Each row has its own criterion in `rubrics`, in HealthBench's format. Prompts and criteria are model-written.
prompts:
  train: {path: jobs/prompts/rubric-train.jsonl}
  evaluation: {path: jobs/prompts/rubric-eval.jsonl}

sample:
  num_candidates: 12
  temperature: 0.8
  top_k: 40
  max_tokens: 48
  engine: {kind: vllm, dtype: float32, max_model_len: 256}

reward:
  kind: judge
  judge:
    kind: engine
    model: ibm-granite/granite-4.0-350m
    engine: {kind: transformers}    # on a GPU: {kind: vllm}, with compute.score.num_gpus: 1
  rubric:
    column: rubrics                 # remove this line if your rows have no criteria of their own
    criteria:                       # for every prompt, in addition to its own
      - {criterion: The response apologizes., weight: 4, tags: [tone]}
      # A verifier checks this criterion, from the row's `instruction_id_list`. It gives a truncated response 0.
      - {criterion: The response has fewer than 40 words., weight: 1, tags: [length], verifier: constraints}
  guards: {max_copied: 0.3, min_topic_words: null}    # penalize responses that repeat the complaint

# Rejection sampling fine-tuning (RAFT) on the two best responses of each prompt, if they earn half of the points.
select: {kind: top_k, num_accepted: 2, min_reward: 0.5}
pair: none

train:
  loss: {kind: cross_entropy}
  batch_size: 4
  num_epochs: 2
  learning_rate: auto                       # tries a few rates, and keeps the best model within the limits
  checkpoint_every_steps: 0

evaluate: {temperature: 0}    # greedy

# The sampler and the judge run at the same time, on one core each.
compute:
  shard_size: 8
  sample: {num_workers: 1, num_cpus: 1, in_flight: 3}
  score: {num_workers: 1, num_cpus: 1}
  transform: {num_cpus: 0}
  train: {num_workers: 1, num_cpus: 1}
