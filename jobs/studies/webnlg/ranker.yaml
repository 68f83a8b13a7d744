# RSO's pairwise ranker, from the three widest pairs of each rated input. See rayflow/docs/evidence.md.
extends: reward.yaml
name: webnlg-ranker
kind: ranker
data:
  train: {path: data/human-train-widest.jsonl}
  evaluation: {path: data/human-heldout-widest.jsonl}
train: {learning_rate: 1.0e-4, batch_size: 8}
