# The teacher of a task: one epoch on its gold answers. Run it in the task's directory. See rayflow/docs/evidence.md.
name: teacher
seed: 1
model: HuggingFaceTB/SmolLM2-360M-Instruct
source: targets
prompts: {train: {path: teacher.jsonl, chat: false}}
train: {loss: sft, learning_rate: 2.0e-4, batch_size: 16, precision: bfloat16, checkpoint_every_steps: 0}
compute: {runner: local}
