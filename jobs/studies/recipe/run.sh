#!/usr/bin/env bash
# One cell of the study, in a working directory that has the WebNLG study's data/. It resumes.
#   run.sh demo|validation|test RECIPE [SEED]
set -euo pipefail
here=$(dirname "$0") split=$1 recipe=$2 seed=${3:-1}
export PYTHONPATH=$here/../../..
plugins=jobs.studies.recipe.plugins
accepted="select=$plugins:Quarter" eight='select={kind: first_k}' two="pair={kind: '$plugins:Ends', count: 2}"
per_token='train.loss={kind: weighted_sum, parts: [{loss: dpo_per_token}, {loss: chosen_likelihood, weight: 2.5}]}'
case $recipe in
  recommended | ranker) rate=7e-5 settings=('select={kind: rejection, beta: auto}' 'pair={kind: first_round, ties: random}' train.loss=sft_dpo) ;;
  imitate-both) rate=7e-5 settings=("$accepted" pair=first_round "train.loss=$plugins:ImitateBoth") ;;
  quarter) rate=7e-5 settings=("$accepted" pair=first_round train.loss=sft_dpo) ;;
  accepted-sft) rate=7e-5 settings=("$accepted" pair=none 'train.loss={kind: sft, length_normalized: true}') ;;
  accepted-dpo-nll) rate=3e-5 settings=("$accepted" pair=first_round "train.loss=$plugins:DpoNll") ;;
  ends) rate=3e-5 settings=(select=all "pair=$plugins:Ends" "$per_token") ;;
  plain | equal-cost) rate=3e-5 settings=("$eight" "$two" "train.loss=$plugins:DpoNll") ;;
  plain-sft) rate=7e-5 settings=("$eight" "$two" train.loss=chosen_likelihood) ;;
  plain-first-round) rate=3e-5 settings=("$eight" pair=first_round 'train.loss={kind: dpo, gamma: 0.3}') ;;
  *) echo "There is no recipe '$recipe'. $0 lists them." >&2 && exit 2 ;;
esac

config=jobs/configs/facts.yaml samples=demo-$seed name=demo-$recipe-seed-$seed sampling=(prompts.evaluation=null)
if [ "$split" != demo ]; then
  cp "$here"/../webnlg/{*.yaml,measures.py} .
  rayflow train-reward reward.yaml
  rayflow run sft.yaml
  config=rso.yaml samples=webnlg-$seed name=$recipe-seed-$seed sampling=(prompts.train.limit=32 train.batch_size=2)
  case $recipe in
    ranker) rayflow train-reward ranker.yaml; samples=ranked-$seed sampling+=("@$here/ranked.yaml") ;;
    equal-cost) samples=wide-$seed sampling=(prompts.train.limit=256 sample.num_candidates=8 select=all train.batch_size=8) ;;
  esac
fi
rayflow run "$config" --until score --set={"name=$samples","seed=$seed",compute.runner=local} "${sampling[@]/#/--set=}"
[ -d "runs/$name" ] || rayflow select "runs/$samples" --name "$name" "${settings[@]/#/--set=}" --set "train.learning_rate=$rate"
rayflow run "runs/$name"

if [ "$split" = demo ]; then
  python "$here/facts.py" > facts-validation.jsonl
  rayflow generate "runs/$name" --data facts-validation.jsonl --output "$name.jsonl"
  exec python "$here/facts.py" "$name.jsonl"
fi
for model in webnlg-sft "$name"; do
  rayflow evaluate respond.yaml --set={"name=$model-$split","policy=runs/$model","prompts.path=data/study-$split.jsonl",prompts.limit=384}
done
python "$here/../webnlg/collect.py" "$split.jsonl.gz" "sft=runs/webnlg-sft-$split" "$name=runs/$name-$split"
python "$here/../webnlg/score.py" "$split.jsonl.gz" "data/study-$split.jsonl"
