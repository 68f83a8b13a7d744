# One model's greedy responses, for score.py: rayflow evaluate respond.yaml --set policy=runs/NAME --set name=NAME-test
name: sft-test
model: runs/webnlg-sft/03-train/model
policy: sft
baseline: target
prompts: {path: data/study-test.jsonl, chat: false}
sample: {num_candidates: 1, temperature: 0, max_tokens: 96, engine: {kind: vllm, max_model_len: 512}}
rewards: {chrf: {kind: function, function: "measures:chrf"}}
kl: null
compute: {runner: local}
