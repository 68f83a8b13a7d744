# The start of the task `spider`, with the settings that `rayflow init --data` writes for such a table.
name: sft
runs_dir: spider/runs
seed: 1
model: HuggingFaceTB/SmolLM2-135M-Instruct
source: targets
prompts: {train: {path: spider/sft.jsonl}}
train: {loss: sft, batch_size: 8, num_epochs: 4, learning_rate: 1.0e-4}
compute: {runner: local}
