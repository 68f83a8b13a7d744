#!/usr/bin/env bash
# The whole study, in the working directory: collect, train, and test both models.
set -euo pipefail
here=$(dirname "$0") port=${PORT:-8000}

serve() {
  # The server of `vllm serve`, a command that fails in the CPU build.
  VLLM_CPU_KVCACHE_SPACE=3 python -m vllm.entrypoints.openai.api_server --model "$1" --host 127.0.0.1 --port "$port" \
    --dtype float32 --max-model-len 1024 --block-size 32 --enforce-eager --distributed-executor-backend uni \
    --enable-auto-tool-choice --tool-call-parser hermes >>server.log 2>&1 &
  server=$!
  trap 'kill $server' EXIT
  until curl -sf "http://127.0.0.1:$port/health"; do kill -0 $server && sleep 2 || exit 1; done
}
stop() { kill $server && wait $server || true; trap - EXIT; }
collect() { python "$here/collect.py" "$@" --url "http://127.0.0.1:$port/v1"; }

if [ ! -e before.jsonl ]; then
  serve ibm-granite/granite-4.0-350m
  collect train episodes.jsonl --tasks 40 --episodes 2 --temperature 1
  collect test before.jsonl --tasks 50
  stop
fi
rayflow run "$here/agent.yaml"
serve runs/agent/*-train/model
collect test after.jsonl --tasks 50
stop
python - <<'PYTHON'
import json

import numpy as np

before, after = (np.array([json.loads(line)["reward"] for line in open(f"{n}.jsonl")]) for n in ("before", "after"))
gains = np.random.default_rng(0).choice(after - before, (10_000, len(after))).mean(axis=1)
low, high = 100 * np.quantile(gains, [0.025, 0.975])
print(f"Held-out tasks: {before.mean():.0%} before, {after.mean():.0%} after; 95% interval {low:+.0f} to {high:+.0f} points.")
PYTHON
