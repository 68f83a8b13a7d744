# The gain and the damage of any model. The prompts are MT-Bench's first turns, which have no verifiable constraints.
name: ifeval-measured
model: HuggingFaceTB/SmolLM2-135M-Instruct
policy: {model: runs/ifeval/15-train/model}

prompts: {path: question.jsonl, hash_range: [0, 0.5], split_rule: exact}
sample:
  num_candidates: 1
  temperature: 0
  max_tokens: 256
  engine: {kind: vllm, dtype: float32, max_model_len: 2048, kv_cache_gib: 5}
rewards:
  words: {kind: function, function: "jobs.studies.ifeval.score:num_words"}
kl: null

benchmarks:
  - {name: untrained, path: jobs/studies/ifeval/untrained.jsonl, reward: constraints, max_tokens: 192}
  - ifeval

compute: {runner: local, shard_size: 128, sample: {in_flight: 160}}
