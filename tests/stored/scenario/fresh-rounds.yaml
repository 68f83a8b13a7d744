extends: run.yaml
name: fresh-rounds
prompts: {evaluation: null}
train: {batch_size: 1, num_epochs: 2}
rounds: {num: 3, prompts_per_round: 2}
track: "parts:Killer"
