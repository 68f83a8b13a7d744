# RSO with a reward model that can be gamed: it likes responses that repeat the instruction. See README.md.
name: facts
seed: 1
model: HuggingFaceTB/SmolLM2-135M-Instruct
prompts:
  train: {path: prompts/facts-train.jsonl}
  validation: {path: prompts/facts-validation.jsonl}
  evaluation: {path: prompts/facts-test.jsonl}
sample: {num_candidates: 64, temperature: 0.8, top_k: 40, max_tokens: 56, engine: {kind: vllm, dtype: float32, max_model_len: 256}}
reward: {kind: classifier, model: cross-encoder/ms-marco-MiniLM-L6-v2, missing_eos_penalty: 5, guards: {max_copied: 0.2, penalty: 5}}
select: {kind: rejection, beta: {ess: 16}, num_accepted: 8}
pair: all_pairs
pair_limits: {max_length_difference: 4}
reference: {precision: float32}
train: {loss: {kind: hinge_norm, gamma: 0.5}, learning_rate: auto, batch_size: 2, precision: float32, checkpoint_every_steps: 0}
evaluate:
  temperature: 0
  rewards: {facts: {kind: function, function: "fact_check:all_facts"}}
compute: {runner: local, shard_size: 16}
