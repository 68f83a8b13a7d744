#!/usr/bin/env bash
# The papers' methods on the same samples, after run.sh: methods.sh [METHOD...]. It resumes.
set -euo pipefail
here=$(dirname "$0")
[ -f methods.yaml ] || { echo "methods.yaml is not here. Run $here/run.sh in this directory first." >&2 && exit 2; }
export PYTHONPATH=$here/../../..   # for the shuffled reward

# The first method's run has the samples of all, and the SFT model's validation responses.
good() { [ -d runs/rso-dpo/10-train ] || rayflow run methods.yaml; }
# Scores those samples with another reward, as the run NAME.
score() {
  local name=$1 && shift
  good
  [ -d "runs/$name" ] || { mkdir "runs/$name" && cp -r runs/rso-dpo/{run.json,0[12]-*,*-valid-*} "runs/$name"; }
  rayflow run methods.yaml --until score --set "name=$name" "${@/#/--set=}"
}
weak() {
  rayflow train-reward reward.yaml --set name=webnlg-weak --set data.train.limit=4 --set compute.runner=local
  score weak reward.model=runs/webnlg-weak/04-train/model
}
shuffled() {
  score shuffled 'reward={kind: "jobs.studies.ifeval.shuffled:ShuffledReward",
    reward: {kind: classifier, model: runs/webnlg-reward/04-train/model}}'
}
# Trains the current method on the scores of a run, or on a file.
on_scores() {
  local base=$1 && shift
  [ -d "runs/$method" ] || rayflow select "runs/$base" --name "$method" "${@/#/--set=}"
  rayflow run "runs/$method"
}
on_file() {
  rayflow run methods.yaml --set "name=$method" --set={select,pair}=null --set reference.source=recompute "${@/#/--set=}"
}

hinge='train.loss={kind: hinge_norm, gamma: 0.3}' sft='train.loss={kind: sft, length_normalized: true}'
plain='select={kind: first_k, num_accepted: 8}'
people=(source=direct 'prompts.train={path: data/human-train-widest.jsonl, chat: false, limit: 48}' train.batch_size=3)
[ $# -gt 0 ] || set -- {direct,plain,rso}-{dpo,hinge} raft rest more-sft shuffled-dpo {rs-dpo,best-worst}-{good,weak}
for method; do
  case $method in
    direct-dpo) on_file "${people[@]}" ;;
    direct-hinge) on_file "${people[@]}" "$hinge" ;;
    plain-dpo) good; on_scores rso-dpo "$plain" ;;
    plain-hinge) good; on_scores rso-dpo "$plain" "$hinge" ;;
    rso-dpo) rayflow run methods.yaml ;;
    rso-hinge) good; on_scores rso-dpo "$hinge" ;;
    raft) good; on_scores rso-dpo 'select={kind: top_k, num_accepted: 1}' pair=none "$sft" ;;
    rest) good; on_scores rso-dpo 'select={kind: threshold, threshold: 0.9}' pair=none "$sft" ;;
    more-sft) on_file source=targets prompts.train.limit=128 train.batch_size=8 "$sft" ;;
    shuffled-dpo) shuffled; on_scores shuffled pair=first_round ;;
    rs-dpo-good) good; on_scores rso-dpo "$plain" pair=gap ;;
    rs-dpo-weak) weak; on_scores weak "$plain" pair=gap ;;
    best-worst-good) good; on_scores rso-dpo "$plain" pair=best_worst ;;
    best-worst-weak) weak; on_scores weak "$plain" pair=best_worst ;;
    *) echo "There is no method '$method'. $0 lists them." >&2 && exit 2 ;;
  esac
  rayflow evaluate respond.yaml --set "name=$method-test" --set "policy=runs/$method" --set prompts.limit=384
  python "$here/collect.py" responses.jsonl.gz "$method=runs/$method-test"
done
