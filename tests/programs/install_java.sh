#!/usr/bin/env bash
# Kafka Streams and Kafka Connect from Maven Central, where tests/programs/java_programs.py looks for them: beside the
# jars of install_kafka.sh, which also installs Java and Maven.
set -euo pipefail
cd "$(dirname "$0")"
tools=${TIMESPLIT_KAFKA_JARS:-${XDG_CACHE_HOME:-$HOME/.cache}/timesplit/kafka-tools-4.4.0}
mvn -B -q -f java/pom.xml dependency:copy-dependencies -DincludeScope=runtime \
  -DoutputDirectory="$(realpath -m "$tools/../kafka-programs")"
