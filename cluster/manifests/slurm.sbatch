#!/usr/bin/env bash
#SBATCH --job-name=rayflow
#SBATCH --nodes=4
#SBATCH --ntasks-per-node=1
#SBATCH --gres=gpu:8
#SBATCH --cpus-per-task=64
#SBATCH --mem=512G
#SBATCH --time=240
#SBATCH --signal=B:USR1@300
#SBATCH --requeue
#SBATCH --open-mode=append
#SBATCH --output=%x-%j.log
# One job on a dedicated Ray cluster. Submit it from the directory that its paths are relative to, which
# every node must mount, with rayflow's environment active. Further arguments go to rayflow:
#   sbatch slurm.sbatch --set name=second
# Rendered by `rayflow cluster render`.
# Every node gets 8 GPUs, so 4 stay idle. Give each pool a multiple of 8.

command=run
config=jobs/configs/quickstart.yaml
time_zone=Etc/UTC
grace=300
max_requeues=20
settings='
compute:
  runner: ray
  shard_size: 64
  sample:
    num_workers: 16
    num_cpus: 4.0
    num_gpus: 1
    resources: {sampler: 1}
    in_flight: 4
  score:
    num_workers: 4
    num_cpus: 4.0
    num_gpus: 1
    resources: {reward: 1}
  label:
    num_workers: 1
    num_cpus: 4.0
    num_gpus: 1
    resources: {reward: 1}
  reference:
    num_workers: 8
    num_cpus: 4.0
    num_gpus: 1
    resources: {trainer: 1}
  train:
    num_workers: 8
    num_cpus: 4.0
    num_gpus: 1
    resources: {trainer: 1}
  evaluate_on_trainers: true
  nodes:
  - name: sampler
    count: 2
    num_cpus: 64
    num_gpus: 8
    memory_gib: 512
    resources: {sampler: 8}
  - name: reward
    count: 1
    num_cpus: 32
    num_gpus: 4
    memory_gib: 256
    resources: {reward: 4}
  - name: trainer
    count: 1
    num_cpus: 64
    num_gpus: 8
    memory_gib: 512
    resources: {trainer: 8}
'
# What each node offers to Ray.
node_gpus=(8 8 4 8)
node_resources=('{"sampler": 8}' '{"sampler": 8}' '{"reward": 4}' '{"trainer": 8}')

set -uo pipefail

say() { echo "[$(date '+%F %T')] $*"; }

# A node's own name often resolves to a loopback address, which the other nodes cannot use.
node_ip() {
  local name
  name="$(scontrol show node "$SLURMD_NODENAME" | sed -n 's/.*NodeAddr=\([^ ]*\).*/\1/p')"
  { getent ahostsv4 "$name" | cut -d' ' -f1; hostname -I | tr ' ' '\n'; } | grep -E '^[0-9.]+$' | grep -v '^127\.' | head -n 1
}

# One task on each node. It ends with its job step: `ray stop` would also end the user's other jobs on the node.
start_ray() {
  local index=0 role=(--head --port="${head#*:}" --ray-client-server-port="$client_port" --include-dashboard=false) gpus directory ray
  [ "$1" = head ] || index=$((SLURM_PROCID + 1)) role=(--address="$head")
  gpus="${node_gpus[index]}"
  gpus=$((gpus < ${SLURM_GPUS_ON_NODE:-gpus} ? gpus : ${SLURM_GPUS_ON_NODE:-gpus}))
  # Short and local, because the paths of Ray's sockets are limited to 107 characters.
  directory="$(mktemp -d "${RAY_TMPDIR:-/tmp}/ray-$SLURM_JOB_ID.XXXX")" || return
  # Ports are chosen by the system, so that jobs can share a node. Ray would size its object store by the whole node.
  ray start "${role[@]}" --block --node-ip-address="$(node_ip)" --temp-dir="$directory" --disable-usage-stats \
    --num-cpus="$cpus" --num-gpus="$gpus" --resources="${node_resources[index]}" \
    ${SLURM_MEM_PER_NODE:+--object-store-memory=$(((SLURM_MEM_PER_NODE > 0 ? SLURM_MEM_PER_NODE : 40960) * 2 ** 20 / 10))} \
    --min-worker-port=0 --max-worker-port=0 --dashboard-agent-listen-port=0 >"$directory/start.log" 2>&1 &
  ray=$!
  trap 'kill -9 "$ray"; save_logs "$directory"; rm -rf "$directory"; exit 0' TERM
  wait "$ray"
  mkdir -p "$failure_logs"
  save_logs "$directory"
  echo "Ray ended on $SLURMD_NODENAME. Its logs are in $failure_logs. It printed:"
  tail -n 20 "$directory/start.log"
  return 1
}

# Only after a failure, which the directory's existence signals.
save_logs() {
  [ ! -d "$failure_logs" ] || tar -czf "$failure_logs/$SLURMD_NODENAME.tar.gz" -C "$1/session_latest" logs 2>/dev/null
}

notice_lost_ray() {
  local step
  for step in "${steps[@]}"; do kill -0 "$step" 2>/dev/null || stop="${stop:-ray}"; done
}

# Waits for a process, and stops it when the time is up, the job is cancelled or Ray has ended.
supervise() {
  local process="$1" deadline
  while kill -0 "$process" 2>/dev/null && [ -z "$stop" ]; do
    notice_lost_ray
    sleep 1
  done
  kill "$process" 2>/dev/null
  deadline=$((SECONDS + grace / 2))
  while kill -0 "$process" 2>/dev/null && ((SECONDS < deadline)); do sleep 1; done
  kill -9 "$process" 2>/dev/null
  wait "$process"
}

for program in rayflow ray python; do
  command -v "$program" >/dev/null || {
    say "$program is not on the PATH. Activate rayflow's environment before sbatch, or render with slurm.setup."
    exit 1
  }
done
if [ "$SLURM_JOB_NUM_NODES" -ne "${#node_gpus[@]}" ]; then
  say "The pools are sized for ${#node_gpus[@]} nodes, and the job has $SLURM_JOB_NUM_NODES. Render the script again."
  exit 1
fi

stop=""
trap 'stop=time' USR1
trap 'stop=cancel' TERM INT
restarts="${SLURM_RESTART_COUNT:-0}"
settings_file="$(mktemp --suffix=.yaml)"
trap 'rm -f "$settings_file"' EXIT
echo "$settings" >"$settings_file"
arguments=("$command" "$config" --set "@$settings_file")
date="" date_file="$SLURM_SUBMIT_DIR/.rayflow-$SLURM_JOB_ID.date"
if [ "$command" = refresh ]; then
  # A requeued night stays the night of its first start.
  [ -s "$date_file" ] || TZ="$time_zone" date +%F >"$date_file"
  date="$(cat "$date_file")"
  arguments+=(--date "$date")
fi

# Other users of these nodes reach Ray's ports. The token is this job's own, and stands in no file or command line.
RAY_AUTH_TOKEN="$(python -c 'import secrets; print(secrets.token_hex(32))')"
export RAY_AUTH_MODE=token RAY_AUTH_TOKEN
# Python starts slowly from a shared file system.
export RAY_raylet_start_wait_time_s=300 RAY_agent_register_timeout_ms=300000
read -r port client_port < <(python -c 'import socket; s = [socket.create_server(("", 0)) for _ in "ab"]; print(*(each.getsockname()[1] for each in s))')
head="$(node_ip):$port"
[ -n "${head%:*}" ] || { say "$SLURMD_NODENAME has no IPv4 address that other nodes could reach."; exit 1; }
failure_logs="$SLURM_SUBMIT_DIR/$SLURM_JOB_NAME-$SLURM_JOB_ID-ray-logs"
cpus="${SLURM_CPUS_PER_TASK:-$SLURM_CPUS_ON_NODE}"

# start_nodes ROLE NUMBER TOTAL OPTION: starts Ray in a job step, and waits until the cluster has TOTAL nodes.
start_nodes() {
  srun --nodes="$2" --ntasks="$2" --ntasks-per-node=1 --cpus-per-task="$cpus" --kill-on-bad-exit=1 --export=ALL \
    --job-name="ray-$1" "$4" bash -c "$(declare -p node_gpus node_resources head client_port cpus failure_logs; declare -f node_ip save_logs start_ray); start_ray $1" &
  steps+=($!)
  python - "$head" "$3" <<'PYTHON' &
import logging, socket, sys, time
import ray

(host, port), wanted, deadline = sys.argv[1].split(":"), int(sys.argv[2]), time.monotonic() + 600
joined, error = 0, ""
while joined < wanted:
    if time.monotonic() > deadline:
        sys.exit(f"Only {joined} of {wanted} nodes have joined Ray after 10 minutes. {error}")
    time.sleep(1)
    try:
        if not ray.is_initialized():
            socket.create_connection((host, int(port)), timeout=5).close()
            ray.init(sys.argv[1], logging_level=logging.ERROR, log_to_driver=False)
        joined = sum(node["Alive"] for node in ray.nodes())
    except (OSError, RuntimeError) as failure:
        error = f"The last error: {failure}"
PYTHON
  supervise $!
}

say "Starting Ray on $SLURM_JOB_NODELIST (job $SLURM_JOB_ID, restarts: $restarts)."
steps=() workers=$((SLURM_JOB_NUM_NODES - 1))
start_nodes head 1 1 --nodelist="$SLURMD_NODENAME" &&
  { ((workers == 0)) || start_nodes worker "$workers" "$SLURM_JOB_NUM_NODES" --exclude="$SLURMD_NODENAME"; }
code=$?
if [ "$code" -eq 0 ] && [ -z "$stop" ]; then
  say "Ray is up at $head."
  rayflow "${arguments[@]}" --set "compute.address=$head" "$@" &
  supervise $!
  code=$?
  if [ "$code" -eq 1 ] && [ -z "$stop" ]; then
    mkdir -p "$failure_logs"
    sleep 10  # rayflow may notice a lost node before its job step has ended
    notice_lost_ray
  fi
elif [ "$stop" = ray ]; then
  say "Ray did not start."
  stop="" code=1
else
  ((code)) || code=143
fi

scancel --signal=TERM "$SLURM_JOB_ID" 2>/dev/null  # the job's steps, not this script
for _ in {1..15}; do kill -0 "${steps[@]}" 2>/dev/null && sleep 1; done

# A job that has ended by itself meanwhile, such as a night that was held back, keeps its exit code.
if { [ "$stop" = time ] && ((code > 128)); } || { [ "$stop" = ray ] && ((code)); }; then
  reason="$([ "$stop" = time ] && echo "The time limit is near" || echo "Ray has ended on a node")"
  if ((restarts < max_requeues)); then
    say "$reason. Requeueing; the job will resume from what is stored."
    scontrol requeue "$SLURM_JOB_ID" && exit "$code"
  fi
  say "$reason, and the job is not requeued again. Submit it again to resume${date:+, with --date $date}."
fi
[ "$stop" = cancel ] || rm -f "$date_file"
say "rayflow $command ended with exit code $code."
exit "$code"
