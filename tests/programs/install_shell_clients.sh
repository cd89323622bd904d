#!/usr/bin/env bash
# kcat and curl.
set -euo pipefail
cd "$(dirname "$0")"
missing=()
command -v kcat >/dev/null || missing+=(kcat)
command -v curl >/dev/null || missing+=(curl)
../install_packages.sh "${missing[@]}"
