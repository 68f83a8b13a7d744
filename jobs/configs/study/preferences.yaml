# The study's preferences: pairs of the SFT policy's samples, labelled by a simulated annotator that samples from a
# Bradley-Terry model of the gold reward. At this temperature the gold reward agrees with about 90% of the labels.
# At 0.25 it agrees with 80%, and a proxy trained for one epoch at 3e-5 reaches 58.6% on held-out pairs, below the 65% to
# 80% of the paper's comparison.
name: preferences
model: HuggingFaceTB/SmolLM2-135M-Instruct

prompts:
  train: {path: jobs/prompts/study-train.jsonl}

sample:
  num_candidates: 32
  temperature: 1.0
  top_k: 0
  max_tokens: 40
  engine: {kind: transformers, dtype: bfloat16}

reward: {kind: function, function: "rayflow.rewards.sentiment:compound"}
select: {kind: all}
pair: {kind: first_round, labels: sample, temperature: 0.1, ties: random}

compute: {runner: local, shard_size: 16}
