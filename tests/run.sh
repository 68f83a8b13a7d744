#!/usr/bin/env bash
# Sets up, then runs ruff and the quick tests. With --all: mypy and every test, which takes hours.
# Further arguments go to pytest, for instance: bash tests/run.sh -k losses
set -euo pipefail
cd "$(dirname "$0")/.."
flavour=cpu venv=.venv workers=2
case " $* " in
  *" -m gpu "*) ! command -v nvidia-smi >/dev/null || flavour=gpu venv=.venv-gpu workers=0 ;;  # one GPU, one process
esac
bash cluster/install.sh "$flavour" "$venv"
"$venv/bin/ruff" check rayflow jobs tests cluster
"$venv/bin/ruff" format --check rayflow jobs tests cluster
case " $* " in
  *" --all "*) "$venv/bin/mypy" ;;
esac

# The tests start hundreds of interpreters, whose imports spend a quarter of their time in garbage collection.
# Only a .pth file reaches those of Ray and vLLM. Without the variable it does nothing.
packages="$("$venv/bin/python" -c 'import sysconfig; print(sysconfig.get_path("purelib"))')"
echo 'import gc, os; "TESTS_RARE_GC" in os.environ and gc.set_threshold(100_000)' > "$packages/rayflow_tests.pth"
export TESTS_RARE_GC=1
unset PYTHONDONTWRITEBYTECODE  # pytest would rewrite every assertion in every run
# Each worker has one core. Ray's processes would starve beside the other worker at their usual low priority.
export OMP_NUM_THREADS=1 OMP_WAIT_POLICY=PASSIVE RAY_worker_niceness=0
exec "$venv/bin/python" -m pytest -p no:cacheprovider -n "$workers" --no-loadscope-reorder \
  -m "not long and not slow and not chaos and not gpu" "$@"
