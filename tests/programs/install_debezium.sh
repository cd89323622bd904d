#!/usr/bin/env bash
# Debezium and an Avro converter from Maven Central, and PostgreSQL from Debian, where tests/programs/debezium_worker.py
# looks for them.
set -euo pipefail
cd "$(dirname "$0")"
compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || ../install_packages.sh postgresql
command -v javac >/dev/null || ../install_packages.sh default-jdk-headless
tools=${TIMESPLIT_KAFKA_JARS:-${XDG_CACHE_HOME:-$HOME/.cache}/timesplit/kafka-tools-4.4.0}
plugins=$(realpath -m "$tools/../debezium")
mvn -B -q -f debezium/pom.xml dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory="$plugins/postgres"
mvn -B -q -f debezium_avro/pom.xml dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory="$plugins/avro"

classes=$(mktemp -d)
trap 'rm -r "$classes"' EXIT
javac -cp "$plugins/avro/*:$plugins/postgres/*" -d "$classes" debezium_avro/NullKeepingAvroConverter.java
jar -cf "$plugins/avro/null-keeping-converter.jar" -C "$classes" . -C debezium_avro META-INF
