# Rounds of RSO on a laptop: a 135M-parameter model learns to rewrite a text as one sentence without losing a fact.
# A reward model trains it, and an independent check evaluates it. For a cluster, change `compute` and the models.
name: quickstart
seed: 1

# The policy: it samples, and it is trained. A Hub id or a local directory.
model: HuggingFaceTB/SmolLM2-135M-Instruct

# The three files share no name, town or value.
prompts:
  train: {path: jobs/prompts/sentence-train.jsonl}
  validation: {path: jobs/prompts/sentence-validation.jsonl}    # chooses the best round
  evaluation: {path: jobs/prompts/sentence-test.jsonl}          # gives the verdict

# Rewards do not see this message. With the instruction in the prompt, the reward model prefers responses that repeat it.
chat: {system: "You are an assistant for text re-writing. Rewrite the input text as one concise sentence that preserves all its facts."}

# Each round samples from the model so far, and trains it once. `num: auto` goes on until the gain ends.
rounds: {num: 3, prompts_per_round: 40}

sample:
  num_candidates: 12
  temperature: 0.8
  top_k: 40
  max_tokens: 32
  engine: {kind: vllm, max_model_len: 256, kv_cache_gib: 1}

# The reward model rates how relevant a passage is to a query. It likes copies, repeated words and invented
# details, so guards and four rules come with it.
reward:
  kind: ensemble
  members:
    - reward:
        kind: classifier
        model: cross-encoder/ms-marco-MiniLM-L6-v2
        missing_eos_penalty: 5
        guards: {max_copied: 0.8, max_repetition: 0.03, min_words: 6, penalty: 2}
    - {name: one_sentence, weight: 1, reward: {kind: function, function: "rayflow.rewards.length:is_one_sentence", in_process: true}}
    - {name: repeats, weight: -0.5, reward: {kind: function, function: "rayflow.rewards.additions:num_repeated_words", in_process: true}}
    - {name: new_words, weight: -0.1, reward: {kind: function, function: "rayflow.rewards.additions:num_new_words", in_process: true}}
    - {name: new_name, weight: -0.6, reward: {kind: function, function: "rayflow.rewards.additions:has_new_name", in_process: true}}

# Statistical rejection sampling accepts 8 of the 12. `auto` suits any reward scale.
select: {kind: rejection, beta: auto, num_accepted: 8}
pair: best_worst
reference: {source: sampler}    # the engine has computed these log-probabilities already

train:
  # DPO with an NLL term, on the half of the prompts with the largest reward margins. From so few pairs, DPO mostly
  # learns a length, and overshoots it. The NLL's weight makes the best responses count more.
  loss: {kind: margin_dpo_nll, nll_weight: 6}
  batch_size: 4                   # prompts per optimizer step
  learning_rate: 2.0e-5
  stay_close: 1                   # a KL term on ordinary prompts, so that the model gets no worse elsewhere
  checkpoint_every_steps: 0

evaluate:
  temperature: 0    # greedy
  # A second opinion, which never trains: does the response have the name and both facts?
  rewards: {facts: {kind: constraints}}

# Workers and their resources. On a cluster, set address, num_workers and num_gpus.
compute:
  resident_workers: false    # Ray Data and Ray Train, as on a cluster
  shard_size: 8
  sample: {num_workers: 1, num_cpus: 1, in_flight: 6}
  score: {num_workers: 1, num_cpus: 0.25}
  transform: {num_cpus: 0.25}
  # With these, two CPUs are enough to keep the engine running.
  reference: {num_cpus: 0.75}
  train: {num_workers: 1, num_cpus: 0.75}
