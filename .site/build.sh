#!/usr/bin/env bash
# Builds the manual into .site/html/index.html. A broken link, or a page that the navigation lacks, is an error.
set -euo pipefail
cd "$(dirname "$0")/.."
[ -n "${VENV:-}" ] || [ -x .venv/bin/sphinx-build ] || bash cluster/install.sh "$([ -e .venv/.rayflow-gpu ] && echo gpu || echo cpu)"
exec "${VENV:-.venv}/bin/python" -m sphinx --quiet --fresh-env --fail-on-warning --conf-dir .site . .site/html
