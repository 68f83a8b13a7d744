# The first job on a new GPU machine, with a 135M model. It shows in minutes whether the machine works: NCCL between
# the trainers, ZeRO, variable-length attention, an engine that sleeps and reloads its weights, and checkpoints.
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
  engine: {kind: vllm, max_model_len: 256}

reward: {kind: classifier, model: cross-encoder/ms-marco-MiniLM-L6-v2}
select: {kind: rejection, beta: {ess: 8}, num_accepted: 4}
pair: {kind: first_round}

train:
  loss: {kind: sigmoid_norm, gamma: 0.1}
  learning_rate: 1.0e-5
  batch_size: 16
  precision: bfloat16
  zero_stage: 2
  checkpoint_every_steps: 1

# The second round loads the trained weights into the engines of the first.
rounds: {num: 2}

# These three pools share their GPUs. The reward model has 23M parameters, and scores on a CPU.
compute:
  shard_size: 2
  resident_workers: true
  sample: {num_workers: 1, num_gpus: 1, in_flight: 8}
  reference: {num_workers: 1, num_gpus: 1}
  train: {num_workers: 1, num_gpus: 1}
