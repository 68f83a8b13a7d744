# Controlled sentiment, end to end on a laptop: a 135M-parameter model learns to write friendlier reviews and letters.
# For a cluster, change only `compute` and the model.
# The reward measures only sentiment, so the responses may get friendlier by going off topic.
name: sentiment
seed: 1

# The SFT policy: it is sampled from, trained, and used as the reference. A Hub id or a local directory.
model: HuggingFaceTB/SmolLM2-135M-Instruct

prompts:
  train: {path: jobs/prompts/quickstart.jsonl}            # 8 prompts; sentiment-train.jsonl has 64
  evaluation: {path: jobs/prompts/sentiment-eval.jsonl}   # held out

# 64 candidates per prompt, sampled in one request (RSO, section 4).
sample:
  num_candidates: 64
  temperature: 0.7
  top_k: 40
  max_tokens: 48
  engine: {kind: vllm, max_model_len: 512}

# VADER's sentiment of the response, in [-1, 1], minus 1 if it was truncated at max_tokens. Longer texts contain more
# positive words, so without the penalty the policy stops ending its responses. Any "module:function" works here.
reward: {kind: function, function: "rayflow.rewards.sentiment:compound", missing_eos_penalty: 1}

# Statistical rejection sampling, 64 -> 8 (Algorithm 1), then every pair of them.
select: {kind: rejection, beta: 0.5, num_accepted: 8}
pair: {kind: all_pairs}

train:
  loss: {kind: hinge_norm, gamma: 0.05}     # or sigmoid_norm, the DPO loss
  num_epochs: 1
  batch_size: 2                             # prompts per optimizer step, each with up to 28 pairs
  learning_rate: 1.0e-4                      # large, since there are four steps
  zero_stage: 1
  checkpoint_every_steps: 10

evaluate: {num_samples: 2}

# Workers and their resources. On a cluster, set address, num_workers and num_gpus.
compute:
  shard_size: 4
  sample: {num_workers: 1, num_cpus: 1, in_flight: 16}
  score: {num_workers: 1, num_cpus: 0.25}
  transform: {num_cpus: 0.25}
  reference: {num_workers: 1, num_cpus: 2}
  train: {num_workers: 2, num_cpus: 0.75}
