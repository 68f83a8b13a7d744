# A model learns from its own successful episodes, which collect.py has logged. See README.md.
name: agent
seed: 1
model: ibm-granite/granite-4.0-350m

source: given
prompts: {train: {path: episodes.jsonl}}
select: {kind: top_k, num_accepted: 1, min_reward: 1}

train: {loss: sft, learning_rate: 2.0e-5, batch_size: 2, precision: float32, checkpoint_every_steps: 0}
compute: {runner: local}
