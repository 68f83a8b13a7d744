# Six kinds of constraint with a verifier, for the losses in plugins.py. `python make_prompts.py prompts` writes its prompts.
name: raft
seed: 1
model: HuggingFaceTB/SmolLM2-135M-Instruct
prompts:
  train: {path: prompts/train.jsonl, limit: 72}
  validation: {path: prompts/validation.jsonl}
sample: {num_candidates: 8, temperature: 0.8, top_k: 40, max_tokens: 56, engine: {kind: vllm, dtype: float32, max_model_len: 256}}
reward:
  kind: constraints
  guards: {min_words: 8, max_repetition: 0.1, max_copied: 0.3, topic_column: topic}
reference: {source: sampler, precision: float32}
train: {loss: cross_entropy, learning_rate: auto, batch_size: 4, precision: float32, checkpoint_every_steps: 0}
evaluate: {temperature: 0}
compute: {runner: local, shard_size: 48, sample: {in_flight: 24}}
