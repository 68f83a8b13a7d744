#!/usr/bin/env bash
# Pins every package of both builds in cluster/locks, after a change to pyproject.toml or cluster/constraints.txt.
# Pins that still fit are kept. Further arguments go to `uv pip compile`, for instance: --upgrade-package duckdb
set -euo pipefail
cd "$(dirname "$0")/.."
for build in cpu gpu; do
  options=(--extra "$build" --extra demo --extra test)
  more=(uv hatchling editables)  # the installer, and the backend that builds this project
  case "$build" in
    cpu) options+=(--cpu-torch) ;;
    gpu) more+=("$(sed -n 's/^torch==/torch===/p' cluster/constraints.txt)") ;;  # == would also match a +cpu build
  esac
  printf '%s\n' "${more[@]}" |
    "${VENV:-.venv}/bin/python" cluster/run_uv.py pip compile pyproject.toml - "${options[@]}" --quiet \
      --constraints cluster/constraints.txt --python-version 3.11 --no-annotate \
      --custom-compile-command "bash cluster/lock.sh" --output-file "cluster/locks/$build.txt" "$@"
done
sed -i 's/^torch==/torch===/' cluster/locks/gpu.txt
