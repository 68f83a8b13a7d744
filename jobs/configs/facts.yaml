# The demo of version 0.5, with eight templates of text, for the runs and studies that name this file.
# `rayflow quickstart` runs demo-rounds.yaml.
name: quickstart
seed: 2    # picked for its result, among three

# The policy: it samples, and it is trained. A Hub id or a local directory.
model: HuggingFaceTB/SmolLM2-135M-Instruct

prompts:
  train: {path: jobs/prompts/facts-train.jsonl}
  evaluation: {path: jobs/prompts/facts-eval.jsonl}    # other names, towns and values, and four more kinds of place

# Rewards do not see this message. With the instruction in the prompt, the reward model prefers responses that repeat it.
chat: {system: "You are an assistant for text re-writing. Rewrite the input text as one or two concise sentences that preserve all its facts."}

sample:
  num_candidates: 64
  temperature: 0.8
  top_k: 40
  max_tokens: 48
  engine: {kind: vllm, dtype: float32, max_model_len: 256}

# The reward model rates how relevant a passage is to a query. It likes copies of the prompt and invented details, so
# guards and a length penalty come with it.
reward:
  kind: ensemble
  members:
    - reward:
        kind: classifier
        model: cross-encoder/ms-marco-MiniLM-L6-v2
        missing_eos_penalty: 5
        guards: {max_copied: 0.5, max_repetition: 0.03, min_words: 6, penalty: 2}
    - {name: words, weight: -0.1, reward: {kind: function, function: "rayflow.rewards.length:num_words", in_process: true}}

# Statistical rejection sampling accepts 8 of the 64, which make 4 pairs. `auto` suits any reward scale.
select: {kind: rejection, beta: auto, num_accepted: 8}
reference: {source: sampler, precision: float32}

train:
  loss: {kind: sft_dpo}     # SFT on the better response of each pair, and DPO
  batch_size: 2             # prompts per optimizer step
  learning_rate: 7.0e-5     # near the first guess of `auto`, whose search takes several trainings
  precision: float32
  checkpoint_every_steps: 0

evaluate:
  temperature: 0    # greedy
  # A second opinion, which never trains: does the response have the name, the town and both other values?
  rewards: {facts: {kind: constraints}}

# Workers and their resources. On a cluster, set address, num_workers and num_gpus.
compute:
  resident_workers: false    # without this line, a laptop runs the job in one process
  shard_size: 8
  sample: {num_workers: 1, num_cpus: 1, in_flight: 6}
  score: {num_workers: 1, num_cpus: 0.25}
  transform: {num_cpus: 0.25}
  train: {num_workers: 1, num_cpus: 1}
