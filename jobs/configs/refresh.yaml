# A nightly table of preference pairs: rayflow refresh jobs/configs/refresh.yaml --date 2026-11-20
# Only prompts that are new, or whose policy, reward or sampling settings have changed, are computed.
# A version that fails the data gate is stored but not released, and the command exits with code 3.
extends: sentiment.yaml
name: preferences
prompts:
  train: {path: jobs/prompts/sentiment-train.jsonl}
  evaluation: null                          # only needed with refresh.train or refresh.promote

# RSO with SFT and DPO. `auto` solves beta for each prompt by itself, so every night selects alike.
select: {kind: rejection, beta: auto, num_accepted: 8}
pair: {kind: first_round, ties: random}
train: {loss: {kind: sft_dpo}, learning_rate: auto}

refresh:
  # "drop": the table mirrors the data. "keep": the data has only new prompts, and {date} in
  # prompts.train.path names the day's file; the files of skipped days are read too.
  missing: drop
  dedup:
    near: {threshold: 0.8, size: 3}         # near-duplicates, by word 3-grams; null keeps them
  # The data gate, which compares with the last released version. null disables a check.
  gate:
    max_reward_shift: 0.5                   # standard deviations
    max_reward_distance: 0.2                # Kolmogorov-Smirnov
    max_length_drift: 0.3                   # relative
    min_acceptance_rate: 0.01
    max_failure_rate: 0.05
    min_distinct: 0.5                       # fraction of distinct texts among a prompt's candidates
    max_lost: 0.5                           # of the last version's prompts
  retention: {versions: 14, days: 14}       # released versions that can be read again
  train: false                              # true: train on the released version, in <table>/trained/
  # The full loop: train, compare with the deployed model on prompts.evaluation, promote, deploy.
  # promote:
  #   min_win_rate: 0.5                     # for the lower end of the interval
  #   resample: 1.0                         # these prompts never change, so each new model samples them again
  #   deploy: ./deploy.sh "$RAYFLOW_MODEL"
