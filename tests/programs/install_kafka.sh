#!/usr/bin/env bash
# Java and Maven from Debian, and Apache Kafka's broker and tools from Maven Central.
set -euo pipefail
cd "$(dirname "$0")"
missing=()
command -v java >/dev/null || missing+=(default-jre-headless)
command -v mvn >/dev/null || missing+=(maven)
../install_packages.sh "${missing[@]}"
cache=${XDG_CACHE_HOME:-$HOME/.cache}/timesplit
# tests/clients/kafka_tools.py looks for the jars here. Each release has its own folder, so that their jars never mix.
jars=${TIMESPLIT_KAFKA_JARS:-$cache/kafka-tools-4.4.0}
mkdir -p "$jars" "$cache"
mvn -B -q -f ../clients/java/pom.xml dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory="$jars"
