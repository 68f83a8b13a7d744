# The recipe on E2E, after SFT on 300 rows. See README.md.
name: recipe
seed: 1
model: runs/rayflow/03-train/model
prompts:
  train: {path: recipe-train.jsonl, chat: true, prompt_template: "Describe: {text}"}
  evaluation: {path: recipe-test.jsonl, chat: true, prompt_template: "Describe: {text}"}
sample: {temperature: 0.7, top_k: 40, max_tokens: 96, engine: {kind: vllm, max_model_len: 512}}
reward: {kind: chrf, column: gold, beta: 1}
reference: {source: sampler, precision: float32}
train: {loss: sft_dpo, learning_rate: 7.0e-5, batch_size: 2, precision: float32, checkpoint_every_steps: 0}
evaluate: {baseline: sft, temperature: 0, rewards: {attributes: {kind: constraints}}}
compute: {runner: local}
