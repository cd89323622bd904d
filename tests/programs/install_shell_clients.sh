#!/usr/bin/env bash
# kcat, curl and psql.
set -euo pipefail
cd "$(dirname "$0")"
missing=()
command -v kcat >/dev/null || missing+=(kcat)
command -v curl >/dev/null || missing+=(curl)
command -v psql >/dev/null || missing+=(postgresql-client)
../install_packages.sh "${missing[@]}"
