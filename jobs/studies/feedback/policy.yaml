# The recipe against a reward model, with one guard and no limits, so that overoptimization can show.
# See rayflow/docs/evidence.md.
name: frozen
model: HuggingFaceTB/SmolLM2-135M-Instruct
prompts:
  train: {path: ../train.jsonl}
  evaluation: {path: ../test.jsonl}
sample: {num_candidates: 8, temperature: 1.0, top_k: 0, max_tokens: 24, engine: {kind: vllm, max_model_len: 512}}
reward:
  kind: classifier
  model: runs/frozen-reward/04-train/model
  # Without this guard, every response is empty after two rounds, and nothing is left to rate.
  guards: {min_words: 3, penalty: 20, max_repetition: null, max_copied: null, min_topic_words: null}
reference: {source: sampler}
train: {loss: {kind: margin_dpo_nll}, batch_size: 8, learning_rate: 2.0e-5, checkpoint_every_steps: 0}
rounds: {num: 8, prompts_per_round: 64, on_harm: continue, on_reward_change: continue}
evaluate: {temperature: 1.0, num_samples: 2, drift: null}
compute: {runner: local, shard_size: 32}
