extends: run.yaml
name: sources
prompts: {train: {path: sums.jsonl}, evaluation: null}
sample:
  num_candidates: 4
  sources:
    - name: teacher
      engine:
        kind: openai
        url: http://127.0.0.1:29517/v1
        model: teacher
        num_concurrent: 1
        price: {input: 2.0, output: 10.0}
    - {name: policy}
compute: {shard_size: 3}
