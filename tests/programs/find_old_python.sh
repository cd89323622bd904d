#!/usr/bin/env bash
# Prints the path of a Python 3.11, for the programs that have no build for the project's version. It comes from
# conda-forge, unless the system has one that can create an environment.
set -euo pipefail
if /usr/bin/python3.11 -c 'import ensurepip' 2>/dev/null; then
  echo /usr/bin/python3.11
  exit
fi
folder=${XDG_CACHE_HOME:-$HOME/.cache}/timesplit/python-3.11
if [[ ! -x $folder/bin/python3 ]]; then
  if ! client=$(command -v micromamba || command -v mamba || command -v conda); then
    echo "not installed: Python 3.11, which needs micromamba, mamba or conda" >&2
    exit 1
  fi
  "$client" create --quiet --yes --prefix "$folder" --override-channels --channel conda-forge python=3.11 >&2
fi
echo "$folder/bin/python3"
