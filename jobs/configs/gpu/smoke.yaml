# The first job on a new GPU machine, with a 135M model. It takes the path of 8b-rso.yaml: Ray Data with vLLM and a
# reward model on GPUs, and a search on Ray Train with NCCL, ZeRO, variable-length attention and checkpoints.
# It is not meant to improve the model. To use N GPUs: --set=compute.{sample,reference,train}.num_workers=N
name: smoke
seed: 1

model: HuggingFaceTB/SmolLM2-135M-Instruct
prompts:
  train: {path: jobs/prompts/ordinary-train.jsonl, chat: true}
  evaluation: {path: jobs/prompts/ordinary-eval.jsonl, chat: true}

sample:
  num_candidates: 16
  max_tokens: 48
  engine: {kind: vllm, max_model_len: 256, gpu_memory_utilization: 0.4}

reward: {kind: classifier, model: cross-encoder/ms-marco-MiniLM-L6-v2}
select: {kind: rejection, beta: auto, num_accepted: 4}

train:
  loss: {kind: sft_dpo}
  learning_rate: [1.0e-5, 3.0e-5]
  choose: {scales: [0.5]}
  batch_size: 16
  precision: bfloat16
  zero_stage: 2
  checkpoint_every_steps: 1

# An engine leaves room for the reward model, so that one GPU is enough.
compute:
  shard_size: 2
  sample: {num_workers: 1, num_gpus: 0.6, in_flight: 8}
  score: {num_workers: 1, num_gpus: 0.25}
  reference: {num_workers: 1, num_gpus: 1}
  train: {num_workers: 1, num_gpus: 1}
