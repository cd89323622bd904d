#!/usr/bin/env bash
# Chromium, for the tests of the console.
set -euo pipefail
cd "$(dirname "$0")"
command -v chromium-headless-shell >/dev/null || ../install_packages.sh chromium-headless-shell
