extends: rated.yaml
name: votes
prompts: {train: {path: "votes-{date}.jsonl"}}
