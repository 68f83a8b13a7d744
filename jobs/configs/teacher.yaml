# Distillation from a teacher behind an OpenAI-compatible endpoint. A verifier keeps the teacher's right responses, and
# the policy is fine-tuned on them. The trained policy is evaluated on this machine. Start a teacher first, on a CPU with
#   python -m vllm.entrypoints.openai.api_server --model HuggingFaceTB/SmolLM2-1.7B-Instruct --host 127.0.0.1 \
#     --max-model-len 256 --kv-cache-memory-bytes 2G --block-size 32 --enforce-eager
# or on a GPU with `vllm serve HuggingFaceTB/SmolLM2-1.7B-Instruct --host 127.0.0.1`.
# For a commercial API, change url and model, and add token_env, price and budget: see rayflow/docs/sample-responses.md.
name: teacher
seed: 1

# The policy. It need not share the teacher's tokenizer or chat template.
model: HuggingFaceTB/SmolLM2-135M-Instruct

prompts:
  train: {path: jobs/prompts/instructions-train.jsonl}
  evaluation: {path: jobs/prompts/instructions-eval.jsonl}

# Only the parameters that are set here are sent. The server's defaults apply to the others.
sample:
  engine:
    kind: openai
    url: http://127.0.0.1:8000/v1
    model: HuggingFaceTB/SmolLM2-1.7B-Instruct
  num_candidates: 4
  temperature: 0.8
  max_tokens: 64

reward:
  kind: constraints
  guards: {min_words: 12, max_repetition: 0.1, max_copied: 0.15, topic_column: topic}

# The baseline to beat keeps every response: --set select=all
select: {kind: top_k, num_accepted: 3, min_reward: 1}
pair: none

train:
  loss: {kind: cross_entropy}
  batch_size: 4
  num_epochs: 2
  learning_rate: auto                       # tries a few rates, and keeps the best model within the limits
  precision: float32
  checkpoint_every_steps: 0

evaluate:
  temperature: 0
  engine: {kind: vllm, dtype: float32, max_model_len: 256}

compute:
  runner: local
  shard_size: 8
