#!/usr/bin/env bash
# Installs the programs that the tests use: kcat, curl, nft, Chromium and systemd-analyze from Debian, Kafka's tools from
# Maven Central, and a minimal Debian root file system in which the commands of docker/Dockerfile run.
set -euo pipefail
cd "$(dirname "$0")"
missing=()
command -v kcat >/dev/null || missing+=(kcat)
command -v curl >/dev/null || missing+=(curl)
command -v nft >/dev/null || missing+=(nftables)
command -v ip >/dev/null || missing+=(iproute2)
command -v chromium >/dev/null || missing+=(chromium)
command -v java >/dev/null || missing+=(default-jre-headless)
command -v mvn >/dev/null || missing+=(maven)
command -v mmdebstrap >/dev/null || missing+=(mmdebstrap)
command -v systemd-analyze >/dev/null || missing+=(systemd)
./install_packages.sh "${missing[@]}"
cache=${XDG_CACHE_HOME:-$HOME/.cache}/timesplit
# tests/clients/kafka_tools.py looks for the jars here. Each release has its own folder, so that their jars never mix.
jars=${TIMESPLIT_KAFKA_JARS:-$cache/kafka-tools-4.4.0}
mkdir -p "$jars" "$cache"
mvn -B -q -f clients/java/pom.xml dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory="$jars"

# Extract only promtool, since installing the package starts a server. tests/docker/test_alerts.py looks for it here.
if ! command -v promtool >/dev/null && [[ ! -x $cache/prometheus/usr/bin/promtool ]]; then
  as_root=()
  ((EUID == 0)) || as_root=(sudo)
  # The package lists may be missing if no other package had to be installed.
  apt-cache show prometheus >/dev/null 2>&1 || "${as_root[@]}" apt-get update -qq
  (cd "$cache" && apt-get download -qq prometheus && dpkg -x prometheus_*.deb prometheus && rm prometheus_*.deb)
fi

# The Debian release of the Dockerfile's base image, for tests/support/image.py. Only root can use it.
release=$(sed -n 's/^FROM python:.*-//p' ../docker/Dockerfile | cut -d' ' -f1 | head -n 1)
if ((EUID == 0)) && [[ ! -d $cache/debian-$release-cc ]]; then
  new=$(mktemp -d "$cache/new-debian.XXXXXX")
  trap 'rm -rf "$new"' EXIT
  chmod 755 "$new"
  mmdebstrap --quiet --variant=minbase --include=python3,python3-pip,python3-dev,gcc,libc6-dev,ca-certificates \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' "$release" "$new"
  printf '127.0.0.1 localhost\n::1 localhost\n' >"$new/etc/hosts"
  mv -T "$new" "$cache/debian-$release-cc"
fi
