# An LLM judge evaluates one method of study/rejection.yaml: rayflow evaluate jobs/configs/evaluate/rejection.yaml
name: judged-best
runs_dir: runs/studies
seed: 1
model: EleutherAI/pythia-31m
policy: {run: runs/studies/rejection/rows/rso-per-token/seed-1}

prompts: {path: jobs/prompts/reviews-eval.jsonl, chat: false, limit: 32}
sample:
  num_candidates: 1
  temperature: 0.7
  top_k: 40
  max_tokens: 20
  engine: {kind: transformers, dtype: float32}

rewards:
  gold: {kind: function, function: "rayflow.rewards.sentiment:compound"}
kl: {num_samples: 1, precision: float32}

# One nearly greedy verdict in each order. vLLM computes the template's examples once for all items.
side_by_side:
  judge:
    kind: engine
    model: HuggingFaceTB/SmolLM2-1.7B-Instruct
    engine: {kind: vllm, max_model_len: 512, kv_cache_gib: 1.5}
    chat: false
  template: jobs/configs/evaluate/positive.txt
  num_verdicts: 2
  temperature: 0.1
  max_tokens: 24

compute: {runner: local, shard_size: 32}
