#!/usr/bin/env bash
# The RSO paper's experiment, in a working directory that has the WebNLG study's data/. It resumes.
# See rayflow/docs/evidence.md. responses.jsonl.gz has a line for each training, with its test responses and the
# ranker's verdicts. The responses restate facts of WebNLG (CC BY-NC-SA 4.0); ../webnlg/prepare.py names its sources.
#
# - A method keeps the SFT model if no learning rate beats SFT on the validation prompts. Three rows did so, and the
#   claims about people's pairs and about the hinge loss rest partly on them.
# - RSO, plain samples and top-k have three seeds, which share the SFT model, the ranker and the candidates. The
#   intervals assume that every other row varies with its seed as much as these.
# - chrF++ weighs precision and recall equally, so that it does not favour long responses.
# - The losses have a gamma of 0.3. At the paper's 0.05, all three would stay the same straight line in 25 steps.
# - rayflow's limits are off, so that the tables show each method's faults. Drift was not measured.
# - The ranker agrees with 79% of people's 181 widest held-out pairs. The good and the weak classifier agree with 79%
#   and 62% of all 1,796. On the policy's samples, these three agree with chrF++ in only 62%, 61% and 54%.
# - T5's vocabulary lacks some letters, so every model misspells some names.
# - Nine trainings used a second copy of the SFT model and the ranker, which gave the same test responses and verdicts.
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
