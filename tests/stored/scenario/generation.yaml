name: generation
model: model
prompts: {path: stories.jsonl}
output: generated.csv
sample: {engine: {kind: transformers, dtype: float32}, max_tokens: 4}
track: parts:Killer
compute: {runner: local, shard_size: 4}
