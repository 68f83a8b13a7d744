name: $name
seed: 1

# The model to fine-tune: a Hub id or a local directory. It also generates the candidates and is the reference model.
# This one fits a laptop. A model can only learn what it sometimes gets right, so hard tasks need a larger one.
model: HuggingFaceTB/SmolLM2-135M-Instruct

# The sample rows show the columns. Replace them with a few hundred prompts or more.
prompts:
  train: {path: prompts.jsonl}
  evaluation: {path: evaluation.jsonl}    # held out

sample:
  num_candidates: 16
  temperature: 0.8
  max_tokens: $max_tokens    # a verifier gives 0 to a truncated response; reasoning models need thousands
  engine: {kind: vllm, max_model_len: 4096}    # prompt and response together

$reward
train:
  loss: $loss
  batch_size: 4                    # prompts per optimizer step
  learning_rate: auto              # tries a few rates, and keeps the best model within the limits

evaluate:
  num_samples: 2
  # A second opinion, which never trains. It then chooses the model, and decides whether it is better.
  # rewards: {check: {kind: function, function: "checks:is_good"}}

# Workers and hardware. These settings may change when a run is resumed. On a cluster, set address, num_workers and num_gpus.
compute:
  shard_size: 8
  score: {num_cpus: 0.25}
  train: {num_workers: 1}
