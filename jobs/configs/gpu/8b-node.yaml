# Full fine-tuning of an 8B chat model on one node with eight 80 GB GPUs. The tutorial is rayflow/docs/train-on-gpus.md.
# This configuration passes a dry run. It has not been run on GPUs, and its hyperparameters are not tuned.
name: 8b-node
seed: 1

model: Qwen/Qwen3-8B
chat: {template_kwargs: {enable_thinking: false}}   # no reasoning trace

prompts:
  train: {path: trl-lib/ultrafeedback-prompt, split: train, limit: 32768}
  evaluation: {path: trl-lib/ultrafeedback-prompt, split: test, limit: 512}

sample:
  num_candidates: 8
  temperature: 1.0
  top_k: 0
  max_tokens: 2048
  engine: {kind: vllm, max_model_len: 4096}

# A truncated response loses 5 points, so that the policy keeps ending its responses. The unit is the reward model's.
reward: {kind: classifier, model: Skywork/Skywork-Reward-V2-Qwen3-4B, missing_eos_penalty: 5}

# Each round samples from the model so far, and trains it once. The job ends with the gain, and keeps its best model.
# A round has 1,024 prompts for each engine, so that starting and loading take under a tenth of it.
rounds: {num: auto, prompts_per_round: auto}
reference: {source: sampler}

# zero_stage, gradient_checkpointing and micro_batch_tokens are chosen from the GPUs' memory.
train:
  loss: {kind: margin_dpo_nll}    # DPO with an NLL term, on the half of the prompts with the largest reward margins
  learning_rate: adaptive         # measures how far its steps move the model, and follows each round's result
  batch_size: 64                  # prompts per optimizer step
  stay_close: 1                   # a KL term on ordinary prompts

evaluate: {num_samples: 2, temperature: 0.7}

# Sampling and scoring run at the same time and split the GPUs. Training uses all eight.
compute:
  shard_size: 32
  sample: {num_workers: 6, num_gpus: 1, num_cpus: 4, in_flight: 4}
  score: {num_workers: 2, num_gpus: 1, num_cpus: 2}
  reference: {num_workers: 8, num_gpus: 1, num_cpus: 2}
  train: {num_workers: 8, num_gpus: 1, num_cpus: 4}
