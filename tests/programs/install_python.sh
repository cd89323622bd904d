#!/usr/bin/env bash
# The programs of test_python_programs.py and test_flight_clients.py. Their dependencies conflict, so
# each python_*.txt is an environment of its own.
set -euo pipefail
cd "$(dirname "$0")"
cache=${XDG_CACHE_HOME:-$HOME/.cache}/timesplit
for packages in python_*.txt; do
  environment=$cache/programs-${packages%.txt}
  "$(./find_old_python.sh)" -m venv "$environment"
  "$environment/bin/python" -m pip install --quiet --requirement "$packages"
done
