#!/usr/bin/env bash
# rsyslog and collectd from Debian's packages. Debian lets one system logger onto a system, so syslog-ng gets one of its
# own: a root directory in the cache, which only root can use. No service is started.
set -euo pipefail
missing=()
for package in rsyslog rsyslog-kafka collectd-core mmdebstrap; do
  dpkg-query -W -f='${db:Status-Status}\n' "$package" 2>/dev/null | grep -qx installed || missing+=("$package")
done
if ((${#missing[@]})); then
  export DEBIAN_FRONTEND=noninteractive
  as_root=()
  ((EUID == 0)) || as_root=(sudo)
  # Debian asks this file before it starts a service: 101 forbids it.
  policy=/usr/sbin/policy-rc.d
  forbid() { printf '#!/bin/sh\nexit 101\n' | "${as_root[@]}" install -m 755 /dev/stdin "$policy"; }
  allow() { "${as_root[@]}" rm -f "$policy"; }
  if [[ -e $policy ]]; then allow() { :; }; else trap allow EXIT && forbid; fi
  "${as_root[@]}" apt-get update -qq
  # --no-remove: another logger that this system uses stays.
  "${as_root[@]}" apt-get install -y -qq --no-install-recommends --no-remove "${missing[@]}"
  allow
fi

cache=${XDG_CACHE_HOME:-$HOME/.cache}/timesplit
if ((EUID == 0)) && [[ ! -d $cache/syslog-ng ]]; then
  mkdir -p "$cache"
  new=$(mktemp -d "$cache/new-syslog-ng.XXXXXX")
  trap 'rm -rf "$new"' EXIT
  chmod 755 "$new"
  mmdebstrap --quiet --variant=essential --include=syslog-ng-core,syslog-ng-mod-rdkafka \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' bookworm "$new"
  mv -T "$new" "$cache/syslog-ng"
fi
