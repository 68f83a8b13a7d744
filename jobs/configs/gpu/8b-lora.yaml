# A LoRA adapter (QLoRA) for an 8B chat model on one 24 GB GPU. The tutorial is rayflow/docs/train-on-gpus.md.
# This configuration passes a dry run. It has not been run on a GPU, and its hyperparameters are not tuned.
name: 8b-lora
seed: 1

model: Qwen/Qwen3-8B
chat: {template_kwargs: {enable_thinking: false}}   # no reasoning trace

prompts:
  train: {path: trl-lib/ultrafeedback-prompt, split: train, limit: 1024}
  evaluation: {path: trl-lib/ultrafeedback-prompt, split: test, limit: 128}

sample:
  num_candidates: 8
  temperature: 1.0
  top_k: 0
  max_tokens: 1024
  engine: {kind: vllm, max_model_len: 2048}

reward: {kind: classifier, model: Skywork/Skywork-Reward-V2-Qwen3-4B, missing_eos_penalty: 5}

# Each round samples from the model so far, and trains it once. The job ends with the gain, and keeps its best model.
rounds: {num: auto, prompts_per_round: 256}

# The frozen weights are quantized to 4 bits for training. In bfloat16 they would leave memory for only one short sequence.
# The reference must be quantized alike, so that it equals the policy at the first step.
reference: {precision: 4bit}
train:
  loss: {kind: margin_dpo_nll}    # DPO with an NLL term, on the half of the prompts with the largest reward margins
  adapter: {kind: lora, rank: 16, base: 4bit}
  learning_rate: adaptive         # measures how far its steps move the model, and follows each round's result
  batch_size: 8
  stay_close: 1                   # a KL term on ordinary prompts

evaluate: {num_samples: 2, temperature: 0.7}

# The local runner executes one stage at a time, so each model has the GPU to itself.
compute:
  runner: local
  sample: {num_gpus: 1}
  score: {num_gpus: 1}
  reference: {num_gpus: 1}
  train: {num_gpus: 1}
