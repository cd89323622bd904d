#!/usr/bin/env bash
# The programs of test_postgres_clients.py. pgbouncer is only extracted, since installing its package starts a server.
set -euo pipefail
cd "$(dirname "$0")"
# The tests import these packages, so they must fit the project's Python.
python=$(realpath --no-symlinks ../../.venv/bin/python)
command -v npm >/dev/null || ../install_packages.sh nodejs npm
compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || ../install_packages.sh postgresql
cache=${XDG_CACHE_HOME:-$HOME/.cache}/timesplit/postgres-clients
mkdir -p "$cache"
cd "$cache"
npm install --prefix . --silent --no-package-lock --no-audit --no-fund pg@8.23
"$python" -m pip install --quiet --upgrade --no-deps --target python adbc-driver-postgresql==1.13.0 \
  connectorx==0.4.6
# PyPI has the extension only for this older DuckDB. A third party packages it, and DuckDB checks its signature.
"$python" -m pip install --quiet --upgrade --only-binary :all: --target duckdb duckdb==1.5.5 \
  duckdb-extension-postgres-scanner==1.5.5
if [[ ! -x usr/sbin/pgbouncer ]]; then
  as_root=()
  ((EUID == 0)) || as_root=(sudo)
  "${as_root[@]}" apt-get update -qq
  apt-cache depends pgbouncer | grep -Eo 'lib(event|c-?ares)\S*' | xargs apt-get download -qq pgbouncer
  for package in ./*.deb; do dpkg -x "$package" . && rm "$package"; done
fi
