#!/usr/bin/env bash
# ClickHouse as a Python package (chdb), where benchmarks/systems/clickhouse.py looks for it.
set -euo pipefail
cd "$(dirname "$0")"
environment=${XDG_CACHE_HOME:-$HOME/.cache}/timesplit/clickhouse
"$(realpath --no-symlinks ../../.venv/bin/python)" -m venv --clear "$environment"
"$environment/bin/python" -m pip install --quiet --constraint ../../constraints.txt chdb==4.6.0 chdb-core==26.11.1
