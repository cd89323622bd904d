#!/usr/bin/env bash
# Apache Arrow's Flight SQL JDBC driver from Maven Central, where tests/programs/test_flight_clients.py looks for it.
set -euo pipefail
cd "$(dirname "$0")"
jars=${XDG_CACHE_HOME:-$HOME/.cache}/timesplit/jdbc
mvn -B -q -f jdbc/pom.xml dependency:copy-dependencies -DexcludeTransitive=true -DoutputDirectory="$jars"
