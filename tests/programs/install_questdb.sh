#!/usr/bin/env bash
# QuestDB from Maven Central, where benchmarks/systems/questdb.py looks for it. install_kafka.sh installs Java and Maven.
set -euo pipefail
version=9.3.4
folder=${XDG_CACHE_HOME:-$HOME/.cache}/timesplit/questdb
[[ -f $folder/questdb-$version.jar ]] ||
  mvn -B -q dependency:copy "-Dartifact=org.questdb:questdb:$version" "-DoutputDirectory=$folder"
