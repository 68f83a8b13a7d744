# As ../evaluation.yaml, on half of its prompts and without a proxy.
name: evaluation
model: HuggingFaceTB/SmolLM2-135M-Instruct
policy: "{model}"

prompts: {path: jobs/prompts/study-eval.jsonl, limit: 48}
sample:
  num_candidates: 2
  temperature: 0.7
  top_k: 40
  max_tokens: 40
  engine: {kind: transformers, dtype: bfloat16}

rewards:
  gold: {kind: function, function: "rayflow.rewards.sentiment:compound"}

kl: {num_samples: 1, precision: bfloat16}

compute: {runner: local, shard_size: 64}
