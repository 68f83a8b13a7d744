extends: labeller.yaml
name: answers
prompts: {train: {path: "answers-{date}.csv"}}
refresh: {missing: keep, train: true}
