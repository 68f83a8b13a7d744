# Full fine-tuning of an 8B chat model on one node with eight 80 GB GPUs. The tutorial is jobs/README.md.
# This configuration passes a dry run. It has not been run on GPUs, and its hyperparameters are not tuned.
name: 8b-node
seed: 1

model: Qwen/Qwen3-8B
chat: {template_kwargs: {enable_thinking: false}}   # no reasoning trace

prompts:
  train: {path: trl-lib/ultrafeedback-prompt, split: train, limit: 8192}
  evaluation: {path: trl-lib/ultrafeedback-prompt, split: test, limit: 512}

sample:
  num_candidates: 64
  temperature: 0.7
  max_tokens: 2048
  engine: {kind: vllm, max_model_len: 4096}

# A truncated response loses 5 points, so that the policy keeps ending its responses. The unit is the reward model's.
reward: {kind: classifier, model: Skywork/Skywork-Reward-V2-Qwen3-4B, missing_eos_penalty: 5}

# Rejection sampling (RSO) accepts 8 of 64 candidates, which make 4 pairs. `auto` suits any reward scale.
select: {kind: rejection, beta: auto, num_accepted: 8}

# zero_stage, gradient_checkpointing and micro_batch_tokens are chosen from the GPUs' memory.
train:
  loss: {kind: sft_dpo}                     # SFT on the better response of each pair, and DPO
  learning_rate: auto                       # tries a few rates, and keeps the best model within the limits
  batch_size: 32                            # prompts per optimizer step: up to 128 pairs

evaluate: {num_samples: 4}

# Sampling and scoring run at the same time and split the GPUs. The reference pass and training use all eight.
compute:
  shard_size: 8
  sample: {num_workers: 6, num_gpus: 1, num_cpus: 4, in_flight: 4}
  score: {num_workers: 2, num_gpus: 1, num_cpus: 2}
  reference: {num_workers: 8, num_gpus: 1, num_cpus: 2}
  train: {num_workers: 8, num_gpus: 1, num_cpus: 4}
