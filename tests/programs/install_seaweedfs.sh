#!/usr/bin/env bash
# SeaweedFS, a real S3 server, from conda-forge, where tests/support/s3_servers.py looks for it. Without a conda client,
# put a `weed` program on the PATH instead; otherwise the tests that need it are skipped.
set -euo pipefail
version=4.18
folder=${XDG_CACHE_HOME:-$HOME/.cache}/timesplit/seaweedfs-$version
[[ -x $folder/bin/weed ]] && exit
for client in micromamba mamba conda; do
  if command -v "$client" >/dev/null; then
    exec "$client" create --quiet --yes --prefix "$folder" --override-channels --channel conda-forge "seaweedfs=$version"
  fi
done
command -v weed >/dev/null || echo "not installed: SeaweedFS, which needs micromamba, mamba or conda" >&2
