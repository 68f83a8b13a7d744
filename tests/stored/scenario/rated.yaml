name: rated
seed: 3
model: model
source: given
prompts: {train: {path: "rated-{date}.jsonl"}}
compute: {runner: local, shard_size: 2}
refresh: {missing: keep, gate: {min_acceptance_rate: null, max_reward_shift: null, max_reward_distance: null}}
