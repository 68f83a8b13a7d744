#!/usr/bin/env bash
# The study, in a working directory that has prepare.py's data/. It resumes.
# responses.jsonl.gz has the models' test responses, as prompt_id, model and response. They restate facts of WebNLG
# (CC BY-NC-SA 4.0). The settings of rso.yaml were chosen among five on 200 validation prompts, before any model saw
# the test prompts. The seeds share the reward model, the SFT model and the prompts. Drift was not measured.
set -euo pipefail
here=$(dirname "$0")
cp "$here"/*.yaml "$here/measures.py" .

# Adds a model's responses to the test prompts to responses.jsonl.gz.
respond() {
  rayflow evaluate respond.yaml --set "name=$1-test" --set "policy=$2"
  python "$here/collect.py" responses.jsonl.gz "$1=runs/$1-test"
}

rayflow train-reward reward.yaml
rayflow run sft.yaml
respond sft sft
for seed in 1 2 3; do
  rayflow run rso.yaml --set "seed=$seed" --set "name=rso-seed-$seed"
  respond "rso-seed-$seed" "runs/rso-seed-$seed"
done
python "$here/score.py" responses.jsonl.gz data/study-test.jsonl
