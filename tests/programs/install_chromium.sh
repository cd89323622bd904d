#!/usr/bin/env bash
# Chromium, for the tests of the console. Its headless shell is faster, but not every distribution has it.
set -euo pipefail
cd "$(dirname "$0")"
command -v chromium-headless-shell >/dev/null || ../install_packages.sh chromium-headless-shell ||
  command -v chromium >/dev/null || ../install_packages.sh chromium
