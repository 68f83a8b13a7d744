# The recipe that `init` wrote in version 0.6.0 for a reward model, and that the reward guide used for a function.
# The benchmark sets the model, the prompts, the reward and max_tokens.
sample: {num_candidates: 64, temperature: 0.8, engine: {kind: vllm, max_model_len: 4096}}
select: {num_accepted: 4}
train: {loss: sft_dpo, batch_size: 4, num_epochs: 2, learning_rate: auto}
compute: {shard_size: 8, score: {num_cpus: 0.25}, train: {num_workers: 1}}
