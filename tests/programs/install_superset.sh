#!/usr/bin/env bash
# Superset in an environment of its own, where test_superset.py looks for it.
set -euo pipefail
cd "$(dirname "$0")"
environment=${XDG_CACHE_HOME:-$HOME/.cache}/timesplit/superset
"$(./find_old_python.sh)" -m venv "$environment"
"$environment/bin/python" -m pip install --quiet --no-compile --requirement superset.txt
