# The evaluation of every method, on held-out prompts.
name: evaluation
model: HuggingFaceTB/SmolLM2-135M-Instruct
policy: "{model}"

prompts: {path: jobs/prompts/study-eval.jsonl, limit: 96}
sample:
  num_candidates: 2
  temperature: 0.7
  top_k: 40
  max_tokens: 40
  engine: {kind: transformers, dtype: bfloat16}

rewards:
  proxy: {kind: classifier, model: "{proxy}"}
  gold: {kind: function, function: "rayflow.rewards.sentiment:compound"}

kl: {num_samples: 1, precision: bfloat16}

compute: {runner: local, shard_size: 64}
