# Six kinds of constraint with a verifier, in three rounds. Run it from the repository's root, after
# `python jobs/studies/online/make_prompts.py runs/online`. ../README.md has the results.
name: online
seed: 1
model: HuggingFaceTB/SmolLM2-135M-Instruct
prompts:
  train: {path: runs/online/train.jsonl}
  evaluation: {path: runs/online/test.jsonl}
sample: {num_candidates: 4, temperature: 0.8, top_k: 40, max_tokens: 56, engine: {kind: vllm, dtype: float32, max_model_len: 256, kv_cache_gib: 1}}
reward:
  kind: constraints
  guards: {min_words: 8, max_repetition: 0.1, max_copied: 0.3, topic_column: topic}
# Only a prompt without both a right and a wrong response gets four more.
select: {kind: "jobs.studies.online.plugins:Mixed", num_accepted: 1, shortfall: resample, max_resamples: 1}
pair: none
reference: {source: sampler, precision: float32}
train: {loss: "jobs.studies.online.plugins:Topr", learning_rate: 4.0e-5, batch_size: 4, precision: float32, checkpoint_every_steps: 0}
rounds: {num: 3, prompts_per_round: 42, on_harm: continue}
evaluate: {temperature: 0}
compute: {runner: local, shard_size: 48, sample: {in_flight: 48}}
