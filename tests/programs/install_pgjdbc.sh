#!/usr/bin/env bash
# PostgreSQL's JDBC driver from Maven Central, where test_postgres_drivers.py looks for it.
set -euo pipefail
cd "$(dirname "$0")"
jars=${XDG_CACHE_HOME:-$HOME/.cache}/timesplit/pgjdbc
mvn -B -q -f pgjdbc/pom.xml dependency:copy-dependencies -DexcludeTransitive=true -DoutputDirectory="$jars"
