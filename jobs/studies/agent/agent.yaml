# A model learns from its own successful episodes, which collect.py has logged. See rayflow/docs/evidence.md.
name: agent
seed: 1
model: ibm-granite/granite-4.0-350m

source: given
prompts: {train: {path: episodes.jsonl}}
select: {min_reward: 1}

# This model needs a low rate: one step at 2e-5 raises its training loss tenfold.
train: {loss: sft, learning_rate: 1.0e-6, batch_size: 2, precision: float32, checkpoint_every_steps: 0}
compute: {runner: local}
