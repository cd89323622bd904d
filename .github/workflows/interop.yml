# The groups of `make interop`, which test Timesplit with other programs and do not gate a release.
name: Other programs

on:
  schedule:
    - cron: "43 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        group: [other-clients, agents, programs, postgres, flink-patterns, benchmarks, kubernetes]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # The tests of upgrades run earlier releases from the history.
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - run: make evidence ONLY="$GROUP"
        env:
          GROUP: ${{ matrix.group }}
