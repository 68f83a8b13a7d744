# The next tool call: a model of 350M parameters learns to follow the argument conventions in its tools' schemas. The
# policy samples each assistant turn of a recorded conversation, and a verifier compares its calls with the recorded
# ones. Nothing is executed. See rayflow/docs/verify-answers.md.
name: tool-calls
seed: 1

# The model's chat template must render tools.
model: ibm-granite/granite-4.0-350m

# One file, split by conversation, so that no held-out prompt continues a conversation that was trained on.
prompts:
  train: {path: jobs/prompts/tool-calls.jsonl, hash_range: [0, 0.55], split_rule: exact}
  evaluation: {path: jobs/prompts/tool-calls.jsonl, hash_range: [0.55, 1]}

sample:
  num_candidates: 8
  temperature: 1.0
  max_tokens: 40
  engine: {kind: vllm, max_model_len: 384}

# `format` is the model's tool call format. The dry run fails if the chat template uses another.
reward: {kind: tool_call, format: hermes}

# Rejection sampling fine-tuning (RAFT) on one right response per prompt: right calls are all equal.
select: {kind: top_k, num_accepted: 1, min_reward: 1}
pair: none

train:
  loss: {kind: cross_entropy}
  batch_size: 4
  learning_rate: auto                       # tries a few rates, and keeps the best model within the limits
  checkpoint_every_steps: 0

evaluate: {temperature: 0}    # greedy

compute:
  runner: local
  shard_size: 8
