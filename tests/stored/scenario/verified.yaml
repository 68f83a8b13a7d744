extends: run.yaml
name: verified
prompts: {train: {path: sums.jsonl}, evaluation: null}
sample: {engine: {kind: "guesser:Guesser", max_model_len: 256}}
reward:
  kind: ensemble
  members:
    - {reward: {kind: math, column: extra_info.gold}}
    - {reward: {kind: function, function: "guesser:by_level"}}
select: all
pair: best_worst
train: {num_epochs: 1}
