#!/usr/bin/env bash
# Sets up rayflow in a virtual environment: cluster/install.sh cpu|gpu [DIRECTORY, default .venv] [--no-tests]
# --no-tests skips the packages that only the tests need, as the quickstart and the images do.
# uv installs the versions of cluster/locks, from the indexes that pip is set to use. A second call installs nothing.
set -euo pipefail
cd "$(dirname "$0")/.."
all_extras=demo,test
extras="$all_extras"
arguments=()
for argument in "$@"; do
  case "$argument" in
    --no-tests) extras=demo,buckets,refresh,track,view ;;
    -*) echo "Unknown option '$argument'. Usage: cluster/install.sh cpu|gpu [DIRECTORY] [--no-tests]" >&2; exit 1 ;;
    *) arguments+=("$argument") ;;
  esac
done
flavour="${arguments[0]:-cpu}"
venv="${arguments[1]:-.venv}"
python="${PYTHON:-python3}"
lock="cluster/locks/$flavour.txt"
options=(--constraints "$lock" --build-constraints "$lock")
case "$flavour" in
  cpu) options+=(--cpu-torch --requirements cluster/cpu/requirements.txt) ;;
  gpu) ;;
  *) echo "Unknown flavour '$flavour': cpu or gpu" >&2; exit 1 ;;
esac

[ "$(uname -s)" = Linux ] || {
  echo "rayflow needs Linux, because vLLM has no wheels for $(uname -s). On Windows, use WSL 2." \
    "On a Mac, use a Linux container or virtual machine: see rayflow/docs/install.md." >&2
  exit 1
}
"$python" -c 'import sys; sys.exit(not (3, 11) <= sys.version_info[:2] <= (3, 14))' || {
  echo "rayflow needs Python 3.11 to 3.14, and this is $("$python" --version). Set PYTHON=/path/to/python3.11" >&2
  exit 1
}
command -v c++ >/dev/null || command -v g++ >/dev/null || {
  echo "A C++ compiler is needed (Debian: apt-get install g++): vLLM's CPU build compiles with it." >&2
  exit 1
}
[ "$flavour" != cpu ] || "$python" -c 'import ctypes; ctypes.CDLL("libnuma.so.1")' 2>/dev/null || {
  echo "libnuma is needed (Debian: apt-get install libnuma1): vLLM's CPU build loads it." >&2
  exit 1
}

stamp="$venv/.rayflow-$flavour"
other="$([ "$flavour" = gpu ] && echo cpu || echo gpu)"
# The installer would keep the other build's PyTorch, whose version is the same, and lay one vLLM over the other.
[ ! -e "$venv/.rayflow-$other" ] || {
  echo "$venv holds the $other build. Use a second environment: bash cluster/install.sh $flavour .venv-$flavour" >&2
  exit 1
}
checksum="$(cat pyproject.toml "$lock" cluster/cpu/requirements.txt | cksum)"
installed="$(cat "$stamp" 2>/dev/null || true)"
if [ "$installed" != "$checksum $extras" ] && [ "$installed" != "$checksum $all_extras" ]; then
  echo "Set-up 1/2: creating $venv, with the installer uv." >&2
  [ -x "$venv/bin/python" ] || "$python" -m venv "$venv"
  "$venv/bin/python" -m pip install --quiet --disable-pip-version-check "$(grep '^uv==' "$lock")"
  echo "Set-up 2/2: installing the $flavour build (several GB), then compiling its bytecode." >&2
  # Without bytecode, every worker would compile PyTorch and vLLM wherever Python may not write any.
  "$venv/bin/python" cluster/run_uv.py pip install --python "$venv/bin/python" --compile-bytecode \
    "${options[@]}" --editable ".[$flavour,$extras]" || {
    [ "$flavour" != cpu ] || echo "If no version of torch was found: PyPI lacks its CPU build. With a mirror or" \
      "find-links, also set UV_EXTRA_INDEX_URL=https://download.pytorch.org/whl/cpu, or a mirror of that." >&2
    exit 1
  }
  echo "$checksum $extras" > "$stamp"
  echo "Set-up took $SECONDS s." >&2
fi
"$venv/bin/python" -m compileall -qq rayflow || true  # the checkout may be read-only
