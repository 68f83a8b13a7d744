#!/usr/bin/env bash
# The RSO paper's experiment, in a working directory that has the WebNLG study's data/. It resumes.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
export PYTHONPATH=$here/../../..

rayflow run "$here/sft.yaml"
rayflow train-reward "$here/ranker.yaml"
rayflow train-reward "$here/../webnlg/ranker.yaml" --set={compute.runner=local,name=minilm-ranker}
rayflow train-reward "$here/../webnlg/reward.yaml" --set={compute.runner=local,name=good-classifier}
rayflow train-reward "$here/../webnlg/reward.yaml" --set={compute.runner=local,name=weak-classifier,data.train.limit=32} \
  --set model=sentence-transformers/all-MiniLM-L6-v2    # unlike the others, it has not learned to rank

for model in {t5,minilm}-ranker {good,weak}-classifier; do
  rayflow run "$here/run.yaml" --until score --set={runs_dir=runs/pilot,name=$model,sample.num_candidates=8,select.num_accepted=2} \
    --set='prompts={train: {path: data/study-validation.jsonl, limit: 48}, validation: null}' \
    --set="reward={kind: ${model#*-}, model: runs/$model/04-train/model, batch_tokens: 2048}"
done
python -m jobs.studies.paper.reward_models runs/pilot/*/ | tee reward-models.md

rayflow study run "$here/study.yaml"
python -m jobs.studies.paper.collect
python -m jobs.studies.paper.results responses.jsonl.gz data/study-test.jsonl
