extends: evaluated-rounds.yaml
name: auto-rounds
prompts: {train: {path: stories.jsonl}}
train: {num_epochs: 1}
evaluate: {validation: {num_prompts: 6, num_samples: 16}}
rounds: {num: auto, patience: 3}
