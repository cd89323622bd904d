#!/usr/bin/env bash
# Kafka clients of other versions, for test_old_clients.py, test_removed_records.py, test_transactional_clients.py and test_secure_programs.py. What cannot be had here is named; its test fails, the others run.
set -euo pipefail
cd "$(dirname "$0")/old_clients"
missing=()
command -v go >/dev/null || missing+=(golang-go)
command -v node >/dev/null && command -v npm >/dev/null || missing+=(nodejs npm)
command -v cargo >/dev/null || missing+=(cargo)
command -v javac >/dev/null || missing+=(default-jdk-headless)
# For the codec of KafkaJS that is compiled.
command -v g++ >/dev/null && command -v make >/dev/null || missing+=(g++ make)
../../install_packages.sh "${missing[@]}"
cache=${XDG_CACHE_HOME:-$HOME/.cache}/timesplit/old-clients
mkdir -p "$cache"

# Each client has a folder, which appears only when it is complete.
install_into() {
  local name=$1 new
  shift
  [[ -d $cache/$name ]] && return
  new=$(mktemp -d "$cache/new.XXXXXX")
  if "$@" "$new"; then
    mv -T "$new" "$cache/$name"
  else
    rm -rf "$new"
    echo "not installed: $name" >&2
  fi
}

java_client() {
  mvn -B -q -f pom.xml dependency:copy-dependencies -DincludeScope=runtime -Dkafka.version="$1" -DoutputDirectory="$2"
}

python_client() {
  local new=${*: -1}
  # Only bin/python of it is used, which bears the move.
  "$(../find_old_python.sh)" -m venv "$new" && "$new/bin/python" -m pip install --quiet --only-binary :all: "${@:1:$#-1}"
}

node_client() {
  cp package.json "$1" && npm install --prefix "$1" --silent --no-package-lock --no-audit --no-fund
}

go_clients() {
  # The test builds them anew from Go's own caches, without a registry.
  (cd go && GOTOOLCHAIN=local go build -o "$1" ./...)
}

rust_client() {
  # The test builds it anew from cargo's own caches, without a registry.
  cargo build --quiet --release --locked --manifest-path rust/Cargo.toml --target-dir "$1"
}

install_into java-3.3.2 java_client 3.3.2
install_into java-4.4.0 java_client 4.4.0
install_into confluent-kafka-2.6.1 python_client confluent-kafka==2.6.1
install_into kafka-python-2.0.6 python_client kafka-python==2.0.6 lz4==4.4.5 python-snappy==0.7.3 zstandard==0.25.0
install_into kafkajs-2.2.4 node_client
install_into go-clients go_clients
# The folder may be older than a module that go.mod has gained.
(cd go && GOTOOLCHAIN=local go mod download) || echo "not installed: Go modules" >&2
install_into rust-client rust_client
