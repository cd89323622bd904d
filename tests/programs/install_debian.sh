#!/usr/bin/env bash
# A root file system of the Dockerfile's Debian release, for tests/support/image.py. Only root can use it. Like the base
# image, it has Python in /usr/local, which here comes from conda-forge.
set -euo pipefail
cd "$(dirname "$0")"
((EUID == 0)) || exit 0
missing=()
command -v mmdebstrap >/dev/null || missing+=(mmdebstrap)
command -v ip >/dev/null || missing+=(iproute2)
../install_packages.sh "${missing[@]}"
cache=${XDG_CACHE_HOME:-$HOME/.cache}/timesplit
mkdir -p "$cache"
release=$(sed -n 's/^FROM python:.*-//p' ../../docker/Dockerfile | cut -d' ' -f1 | head -n 1)
version=$(<../../.python-version)
if [[ ! -d $cache/debian-$release-python ]]; then
  new=$(mktemp -d "$cache/new-debian.XXXXXX")
  trap 'rm -rf "$new"' EXIT
  chmod 755 "$new"
  mmdebstrap --quiet --variant=minbase --include=gcc,libc6-dev,ca-certificates \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' "$release" "$new"
  rm -r "$new/usr/local"
  micromamba create --quiet --yes --always-copy --prefix "$new/usr/local" --relocate-prefix /usr/local \
    --override-channels --channel conda-forge "python=$version" pip
  printf '127.0.0.1 localhost\n::1 localhost\n' >"$new/etc/hosts"
  mv -T "$new" "$cache/debian-$release-python"
fi
