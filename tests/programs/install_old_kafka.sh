#!/usr/bin/env bash
# Apache Kafka 2.8 from Maven Central, where tests/support/old_kafka.py looks for it.
set -euo pipefail
cd "$(dirname "$0")"
jars=${XDG_CACHE_HOME:-$HOME/.cache}/timesplit/kafka-2.8.2
mkdir -p "$jars"
mvn -B -q -f old_kafka/pom.xml dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory="$jars"
