#!/usr/bin/env bash
# Java 17 from conda-forge, for the programs that do not run on the project's version. tests/support/old_java.py looks
# for it here.
set -euo pipefail
folder=${XDG_CACHE_HOME:-$HOME/.cache}/timesplit/java-17
[[ -x $folder/bin/java ]] && exit
if ! client=$(command -v micromamba || command -v mamba || command -v conda); then
  echo "not installed: Java 17, which needs micromamba, mamba or conda" >&2
  exit 1
fi
"$client" create --quiet --yes --prefix "$folder" --override-channels --channel conda-forge openjdk=17
