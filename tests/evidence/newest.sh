#!/usr/bin/env bash
# Runs the demo in a fresh environment without constraints.txt: `newest.sh PYTHON`.
set -euo pipefail
cd "$(dirname "$0")/../.."
unset PYTHONPATH
rm -rf .make/newest
"$1" -m venv .make/newest
.make/newest/bin/python -m pip install --quiet '.[demo]'
echo "installed versions that constraints.txt does not have:"
.make/newest/bin/python -m pip freeze --exclude timesplit | tr _ - | grep -ivxFf <(tr _ - <constraints.txt) || true
# Run from another directory, so that the installed package is imported.
cd .make/newest
bin/python -m timesplit.demo --once
