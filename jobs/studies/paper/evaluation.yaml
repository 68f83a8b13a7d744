# Each chosen model answers the test prompts once.
name: evaluation
model: runs/t5-sft/03-train/model
policy: "{model}"
prompts: {path: data/study-test.jsonl, chat: false, limit: 384}
sample: {num_candidates: 1, temperature: 0, max_tokens: 96, engine: {kind: transformers, dtype: float32}}
rewards:
  proxy: {kind: ranker, model: runs/minilm-ranker/04-train/model}
  gold: {kind: function, function: "jobs.studies.webnlg.measures:balanced_chrf", in_process: true}
kl: {num_samples: 1}
compute: {runner: local, shard_size: 128}
