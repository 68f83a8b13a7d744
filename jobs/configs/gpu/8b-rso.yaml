# 8b-node.yaml with one round of RSO: 64 candidates a prompt, rejection sampling, and a search of the learning rate.
extends: 8b-node.yaml
name: 8b-rso

prompts: {train: {limit: 8192}}
rounds: {num: 1, prompts_per_round: null}
sample: {num_candidates: 64, temperature: 0.7, top_k: 40}

# Rejection sampling accepts 8 of 64 candidates, which make 4 pairs. `auto` suits any reward scale.
select: {kind: rejection, beta: auto, num_accepted: 8}
reference: {source: recompute}
train:
  loss: {kind: sft_dpo}    # SFT on the better response of each pair, and DPO
  learning_rate: auto      # tries a few rates, and keeps the best model within the limits
  batch_size: 32
  stay_close: 0

evaluate: {num_samples: 4}
compute: {shard_size: 8}
