# The fake engine ignores the weights, so every model is held back.
extends: promoted.yaml
name: held-back
reward: {kind: classifier, model: runs/rated-reward/04-train/model}
refresh:
  promote: {min_win_rate: 0.5, deploy: null}
  feedback: {data: {path: "feedback-{date}.jsonl"}, retrain: true}
