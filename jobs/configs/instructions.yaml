# Instruction following on a laptop: a 135M-parameter model learns to use the title or first word that a prompt asks for.
# It is evaluated on held-out topics and wordings. For a cluster, change only `compute` and the model.
name: quickstart
seed: 1

# The policy: it samples, and it is trained. A Hub id or a local directory.
model: HuggingFaceTB/SmolLM2-135M-Instruct

# Each row has its constraints in IFEval's columns, `instruction_id_list` and `kwargs`.
prompts:
  train: {path: jobs/prompts/instructions-train.jsonl}
  evaluation: {path: jobs/prompts/instructions-eval.jsonl}

sample:
  num_candidates: 16
  temperature: 0.8
  top_k: 40
  max_tokens: 64
  engine: {kind: vllm, dtype: float32, max_model_len: 256}

# The fraction of a row's constraints that a response meets. The guards give 0 to a response that is short, repeats
# itself, copies the prompt or goes off topic. Without them the policy collapses to a few words.
reward:
  kind: constraints
  guards: {min_words: 12, max_repetition: 0.1, max_copied: 0.15, topic_column: topic}

# Rejection sampling fine-tuning (RAFT): up to three right responses of each prompt are imitated. There are no pairs,
# because a wrong response here is a good sentence without its title, and DPO against it harms the prose.
# jobs/configs/methods/right-wrong.yaml trains on pairs.
select: {kind: top_k, num_accepted: 3, min_reward: 1}
pair: none

train:
  loss: {kind: cross_entropy}
  batch_size: 4             # prompts per optimizer step
  num_epochs: 2
  learning_rate: 4.0e-5     # `auto` would search, which takes several trainings
  precision: float32
  checkpoint_every_steps: 0

evaluate: {temperature: 0}    # greedy

# Workers and their resources. On a cluster, set address, num_workers and num_gpus.
compute:
  shard_size: 8
  sample: {num_workers: 1, num_cpus: 1, in_flight: 6}
  score: {num_workers: 1, num_cpus: 0.25}
  transform: {num_cpus: 0.25}
  train: {num_workers: 1, num_cpus: 1}
