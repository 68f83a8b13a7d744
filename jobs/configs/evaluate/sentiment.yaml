# Compares the sentiment job's policy with the SFT policy, by reward, KL divergence and an LLM judge:
#   rayflow run jobs/configs/sentiment.yaml && rayflow evaluate jobs/configs/evaluate/sentiment.yaml
# `rayflow evaluate runs/sentiment` needs no file. It uses only the run's own reward, and writes to
# runs/sentiment-evaluation.
name: sentiment-judged
seed: 2

# The SFT policy: the reference for the KL divergence, and the default baseline.
model: HuggingFaceTB/SmolLM2-135M-Instruct
policy: {run: runs/sentiment}              # or a model directory, or {responses: {path: answers.jsonl}}
baseline: sft                               # or target, another model or run, or a file of responses

# Prompts of a task that the policy was not tuned on make it a cross-task evaluation.
prompts: {path: jobs/prompts/sentiment-eval.jsonl}

sample:
  num_candidates: 8
  temperature: 0.7
  top_k: 40
  max_tokens: 48
  engine: {kind: vllm, max_model_len: 2048}

rewards:
  proxy: {kind: function, function: "rayflow.rewards.sentiment:compound", missing_eos_penalty: 1}

kl: {num_samples: 4}                        # on untempered samples of the policy; null skips it

# An LLM judge compares one response of each model 8 times, half of them in swapped order. This judge is far too small
# to be reliable, as the report shows. For real use:
#   judge: {kind: engine, model: Qwen/Qwen2.5-32B-Instruct}
#   judge: {kind: openai, url: "https://api.openai.com/v1", model: gpt-4.1, token_env: OPENAI_API_KEY}
side_by_side:
  judge:
    kind: engine
    model: HuggingFaceTB/SmolLM2-135M-Instruct
    engine: {kind: vllm, dtype: bfloat16, max_model_len: 2048}
  template: generic                         # or summarization, helpfulness, or a template file
  num_verdicts: 8
  max_tokens: 96

# Workers and their resources.
compute:
  shard_size: 8
