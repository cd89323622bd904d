#!/usr/bin/env bash
# The Go modules of pgx/, from which test_postgres_drivers.py builds its program without a registry.
set -euo pipefail
cd "$(dirname "$0")/pgx"
command -v go >/dev/null || ../../install_packages.sh golang-go
GOTOOLCHAIN=local go mod download
