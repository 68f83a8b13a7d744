#!/usr/bin/env bash
# One task of the study, in the working directory: run.sh instructions|facts|long. It resumes.
set -euo pipefail
here=$(dirname "$0") task=$1
cp "$here"/*.yaml "$here/fact_check.py" .
python "$here/make_prompts.py"

# Another run on the task's stored samples.
variant() {
  local name=$1 base=$2 && shift 2
  [ -d "runs/$name" ] || rayflow select "runs/$base" --name "$name" "${@/#/--set=}"
  rayflow run "runs/$name"
}
# Six fixed rates. Their validation prompts are the test prompts, so that each rate's row is its test result.
grid() {
  variant "$1-grid" "$1" "train.learning_rate=$2" 'train.choose.scales=[]' prompts.evaluation=null \
    "prompts.validation.path=prompts/$task-test.jsonl"
}
raft='[1e-5, 2e-5, 4e-5, 8e-5, 1.6e-4, 3.2e-4]' pairs='[5e-6, 1e-5, 2e-5, 4e-5, 8e-5, 1.6e-4]'
dpo=(select=all 'pair={kind: right_wrong, max_pairs: 2}' 'train.loss={kind: dpo, gamma: 0.1}')

if [ "$task" = long ]; then
  rayflow run instructions.yaml --until score
  five=(train.batch_size=1 train.choose.max_trainings=5)
  variant long-raft-5 instructions "${five[@]}"
  variant long-dpo-5 instructions "${five[@]}" "${dpo[@]}"
  variant long-raft instructions train.batch_size=1
  exit
fi
rayflow run "$task.yaml"
if [ "$task" = instructions ]; then
  variant instructions-dpo instructions "${dpo[@]}"
  grid instructions "$raft"
  grid instructions-dpo "$pairs"
else
  variant facts-raft facts 'select={kind: top_k, num_accepted: 3}' pair=none train.loss=sft pair_limits.max_length_difference=null
  grid facts "$pairs"
  grid facts-raft "$raft"
fi
