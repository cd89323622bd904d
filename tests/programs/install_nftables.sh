#!/usr/bin/env bash
# nft and ip, with which tests/evidence/faults/network.py partitions a network. Only root can use them.
set -euo pipefail
cd "$(dirname "$0")"
((EUID == 0)) || exit 0
missing=()
command -v nft >/dev/null || missing+=(nftables)
command -v ip >/dev/null || missing+=(iproute2)
../install_packages.sh "${missing[@]}"
