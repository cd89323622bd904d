#!/usr/bin/env bash
# Quix Streams, where benchmarks/against_quix.py looks for it. Its environment has the interpreter of the project's own,
# because builds of Python differ in speed by a third.
set -euo pipefail
cd "$(dirname "$0")"
environment=${XDG_CACHE_HOME:-$HOME/.cache}/timesplit/quix
"$(realpath --no-symlinks ../../.venv/bin/python)" -m venv --clear "$environment"
"$environment/bin/python" -m pip install --quiet --constraint python_quix_bytewax.txt quixstreams
