# A reward model that scores one response (Bradley-Terry): rayflow train-reward jobs/configs/reward/classifier.yaml
# The 16 demo pairs show the format. Public preference datasets need no conversion, for example:
#   --set "data.train={path: hh-rlhf/harmless-base/train.jsonl.gz, layout: hh}"
#   --set "data.evaluation={path: hh-rlhf/harmless-base/test.jsonl.gz, layout: hh}" --set data.holdout_fraction=null
name: reward-classifier
seed: 1

# A decoder-only model, or an encoder such as cross-encoder/ms-marco-MiniLM-L6-v2. It gets a new head with one output.
model: HuggingFaceTB/SmolLM2-135M-Instruct
kind: classifier

data:
  train: {path: jobs/prompts/sentiment-pairs.jsonl}
  holdout_fraction: 0.25                    # by prompt: all pairs of a prompt are in the same split

train:
  num_epochs: 4
  batch_size: 4                             # rows per optimizer step, over all workers
  learning_rate: 2.0e-5
  zero_stage: 1

# Workers and their resources. On a cluster, set address, num_workers and num_gpus.
compute:
  encode: {num_cpus: 0.25}
  train: {num_workers: 2, num_cpus: 0.75}
  score: {num_workers: 1, num_cpus: 1}
