#!/usr/bin/env bash
# Apache Spark with a new and an old Apache Iceberg from Maven Central, and DuckDB, ClickHouse and Daft from PyPI, where
# tests/programs/test_iceberg.py and iceberg_engines.py look for them.
set -euo pipefail
cd "$(dirname "$0")"
# The tests import these packages, so they must fit the project's Python.
python=$(realpath --no-symlinks ../../.venv/bin/python)
jars=${XDG_CACHE_HOME:-$HOME/.cache}/timesplit/iceberg
mvn -B -q -f iceberg/pom.xml dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory="$jars"
mvn -B -q -f iceberg/pom.xml dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory="$jars-old" \
  -Dscala.series=2.12 -Dspark.series=3.5 -Dspark.patch=6 -Diceberg.release=1.9.2
# PyPI has the extensions only for this older DuckDB. A third party packages them, and DuckDB checks their signatures.
"$python" -m pip install -q --upgrade --only-binary :all: --target "$jars-duckdb" \
  duckdb==1.5.5 duckdb-extension-{avro,httpfs,iceberg}==1.5.5
# Daft needs an older pyarrow. The other dependencies, such as PyIceberg, are those of the tests.
"$python" -m pip install -q --upgrade --only-binary :all: --no-deps --no-compile --target "$jars-python" \
  chdb-core==26.11.1 daft==0.7.26 pyarrow==25.0.1 tqdm==4.67.1
