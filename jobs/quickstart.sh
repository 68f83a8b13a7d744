#!/usr/bin/env bash
# Installs rayflow and runs the demo job end to end. A second call skips the installation and finished stages.
# Further arguments go to `rayflow quickstart`, for instance: bash jobs/quickstart.sh --set name=second --set seed=2
# With --verifier it runs the other demo, which follows instructions.
set -euo pipefail
cd "$(dirname "$0")/.."
build=cpu venv=.venv
# The GPU build needs driver 580 and an Ampere GPU or newer. A build that is installed already stays in use.
if [ -e .venv-gpu/.rayflow-gpu ]; then
  build=gpu venv=.venv-gpu
elif [ -e .venv/.rayflow-gpu ]; then
  build=gpu
elif [ ! -e .venv/.rayflow-cpu ] && nvidia-smi --query-gpu=driver_version,compute_cap --format=csv,noheader 2>/dev/null |
  awk -F, '$1 + 0 < 580 || $2 + 0 < 8 { old = 1 } END { exit old || !NR }'; then
  build=gpu
fi
bash cluster/install.sh "$build" "$venv" --no-tests
exec "$venv/bin/rayflow" quickstart "$@"
