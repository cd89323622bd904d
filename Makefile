# make demo                  Run the demo on real data with the default single node.
# make demo ONCE=1           Stop when the demo is done; exit with 0 only if its results are verified.
# make demo CLUSTER=3        Run the demo against three nodes.
# make quick                 Run lint, the flow tests, and the type check and test folders of the changed files.
# make quick BASE=HEAD~3     Do so for the files that changed since this commit. `make test` also accepts BASE.
# make test                  Run lint and the main tests, which need only Python and a C compiler.
# make test-system           Install the test tools, with sudo, and run the remaining tests and the full type check.
# make test-wheel            Run only the packaging tests, which install the wheel without constraints.txt.
# make newest                Run `make test` with the newest dependencies, in an environment of its own.
# make evidence              Run the long tests that gate a release, in groups. Resumes, unless ANEW=1. LIST=1 lists the groups.
# make evidence ONLY=a,b     Run these groups, and install only their programs.
# make interop               Run the groups for other programs whose area has changed, or with ALL=1 all. Accepts BASE and LIST.
# make search                Search for faults with new seeds. Also accepts ONLY and LIST.
# make docs                  Build the manual as a searchable site in build/docs. Fails on a broken link.
# make flight-messages       Regenerate gateway/flight/protocol/ from Apache Arrow's .proto files.
# make reference             Regenerate the reference pages of commands, HTTP endpoints, ACLs and the Python API (also: python-api).
# make manifests             Render docker/kubernetes/ from the Helm chart, and list the node settings that the chart accepts.
# make shake                 Run the changed test files ten times with random pauses and a slow replica, to expose races.
# make shake BASE=HEAD~3     Do so for the files that changed since this commit. ONLY=PATHS runs those once, or TIMES times.
# make study                 Measure cost curves and inserts into build/study/ (20 minutes). Resumable.
# make headlines             Measure the figures of docs/performance.md on this commit (hours). Resumable.
#
# These aliases run one group of `make evidence` or `make search` at a larger size:
# make simulate SEEDS=100    Simulate complete nodes under faults in one process, on two engines.
# make simulate SEED=17 ENGINE=trio      Replay one seed.
# make simulate NEW=1        Simulate new seeds, derived from the current commit.
# make simulate LIFECYCLE=1 SEEDS=1000   Simulate backup, restore, erasure, compaction and outages.
# make simulate SCALE_OUT=1 SEEDS=1000   Simulate queries on any of 5 to 7 nodes that join, drain and fail.
# make simulate SYNC=1 SEEDS=1000        Simulate edges that deliver to a cluster, with faults on both sides.
# make simulate REMOTE=1 SEEDS=1000      Simulate history in an object store that fails, stalls and lags.
# make simulate MISTAKES=1 SEEDS=500     Simulate returning disks and objects, restores of synced topics and wrong clocks.
# make simulate MATERIALIZED=1 SEEDS=500 Simulate materialized views with late events, retention, erasure and restores.
# make simulate DEDUPLICATION=1 SEEDS=500 Simulate producers that repeat records in a topic with deduplicate.ms.
# make simulate STANDBY=1 SEEDS=200      Simulate two clusters, with a forced promotion or a switch at a random step.
# make fuzz FUZZ_MINUTES=60  Fuzz the store's C and Python kernels under sanitizers, with new seeds on each run.
# make hostile FRAMES=1000000            Send hostile requests and measure the effect on a normal client.
# make kills FAULTS=200      Kill, stop and freeze cep workers, against Timesplit and Apache Kafka.
# make sync-kills FAULTS=200             Kill an edge and the nodes of its cloud, and cut their connections.
# make remote-kills FAULTS=100           Kill nodes during uploads to SeaweedFS and during evictions.
# make soak MINUTES=30 RATE=200          Run the mix on three aged nodes, kill leaders, and check every record and result.
SHELL := /bin/bash
# A Python without profile-guided optimization, such as pyenv's default build, needs about a third more CPU. Use the
# system's build if it has the version in .python-version, can create an environment and can compile the kernel.
PYTHON_NAME := python$(shell cat .python-version)
CHECK_PYTHON := import ensurepip, os, sysconfig; os.stat(sysconfig.get_path("include") + "/Python.h")
PYTHON ?= $(shell /usr/bin/$(PYTHON_NAME) -c '$(CHECK_PYTHON)' 2>/dev/null && echo /usr/bin/$(PYTHON_NAME) || echo $(PYTHON_NAME))
VENV := .venv
BIN := $(VENV)/bin
STAMPS := .make
CONSTRAINTS := -c constraints.txt
# Most tests wait for a disk, a timer or another process, so run one more test process than there are cores.
# Each of them imports all tests and claims a block of ports, hence the limit.
TESTERS ?= $(shell echo $$(($$(nproc) < 12 ? $$(nproc) + 1 : 12)))
# Without cached bytecode, every process that a test starts would spend a second or more compiling modules.
unexport PYTHONDONTWRITEBYTECODE

# No test uses linear algebra, and OpenBLAS would start spinning threads in every process that imports numpy.
TEST_ENV := env -u MAKEFLAGS -u MAKELEVEL OPENBLAS_NUM_THREADS=1
# Tests keep their files in memory if 4 GiB are free there, and programs may run from it. That saves their waits for
# fsync. The wheel tier and `make evidence` use the disk.
IN_MEMORY := $(shell findmnt --noheadings --bytes --output AVAIL,OPTIONS /dev/shm 2>/dev/null \
	| awk '$$1 >= 4 * 2^30 && $$2 !~ /noexec/ {print "env PYTEST_DEBUG_TEMPROOT=/dev/shm"; exit}')
PYTEST_OPTIONS = -q -p no:cacheprovider --numprocesses $(TESTERS) --dist worksteal -o tmp_path_retention_policy=failed
PYTEST = $(TEST_ENV) $(BIN)/pytest $(PYTEST_OPTIONS) -p tests.cpu_times
# With Node's small default for new objects, garbage collection takes a quarter of the type checker's time.
PYRIGHT := env NODE_OPTIONS=--max-semi-space-size=128 $(BIN)/basedpyright --pythonpath $(BIN)/python

KERNEL_SOURCES := $(wildcard store/native/*.[ch])

.PHONY: demo quick test test-system test-types test-wheel changed-types quick-suite core-suite system-suite shake simulate fuzz hostile kills sync-kills remote-kills soak study headlines evidence interop search newest lint style install tools messages flight-messages manifests docs reference python-api clean

$(BIN)/python:
	$(PYTHON) -m venv $(VENV)
	$(BIN)/python -m pip install --quiet --upgrade pip

$(STAMPS)/demo: pyproject.toml constraints.txt setup.py $(KERNEL_SOURCES) | $(BIN)/python
	@mkdir -p $(STAMPS)
	@echo "installing timesplit and the demo's packages into $(VENV)"
	$(BIN)/python -m pip install --quiet $(CONSTRAINTS) -e '.[demo]'
	@touch $@

$(STAMPS)/dev: pyproject.toml constraints.txt setup.py $(KERNEL_SOURCES) | $(BIN)/python
	@mkdir -p $(STAMPS)
	$(BIN)/python -m pip install --quiet $(CONSTRAINTS) -e '.[dev]'
	@touch $@ $(STAMPS)/demo $(STAMPS)/docs

$(STAMPS)/docs: pyproject.toml constraints.txt | $(BIN)/python
	@mkdir -p $(STAMPS)
	$(BIN)/python -m pip install --quiet $(CONSTRAINTS) -e '.[docs]'
	@touch $@

$(STAMPS)/tools: tests/install_tools.sh tests/install_packages.sh tests/clients/java/pom.xml \
		$(patsubst %,tests/programs/install_%.sh,actionlint shell_clients chromium kafka nginx helm)
	@mkdir -p $(STAMPS)
	tests/install_tools.sh
	@touch $@

$(STAMPS)/installed/%: tests/programs/install_%.sh $(wildcard tests/*/*/pom.xml tests/programs/*.txt)
	@mkdir -p $(@D)
	$<
	@touch $@

install: $(STAMPS)/dev
tools: $(STAMPS)/tools

demo: $(STAMPS)/demo
	@$(BIN)/python -m timesplit.demo $(if $(ONCE),--once) $(if $(CLUSTER),--nodes $(CLUSTER))

style: $(STAMPS)/dev
	$(BIN)/ruff format --check --quiet .
	$(BIN)/ruff check --quiet .
	$(BIN)/lint-imports --no-cache

lint: style
	$(PYRIGHT)

# Type-checking everything takes minutes, so only the changed source files are checked.
changed-types: $(STAMPS)/dev
	$(BIN)/python -m tests.quick $(BASE:%=--base %) types $(PYRIGHT)

quick:
	@$(MAKE) --no-print-directory --keep-going --jobs=3 style changed-types quick-suite

quick-suite: $(STAMPS)/dev
	$(IN_MEMORY) $(TEST_ENV) $(BIN)/python -m tests.quick $(BASE:%=--base %) tests $(BIN)/pytest $(PYTEST_OPTIONS)

test: style changed-types core-suite

core-suite: $(STAMPS)/dev
	$(IN_MEMORY) $(PYTEST) --tier core

# A new release of a linter must not hide the results of the tests, hence --keep-going.
NEWEST := $(STAMPS)/newest
IN_NEWEST := --no-print-directory VENV=$(NEWEST)/venv STAMPS=$(NEWEST) CONSTRAINTS=
newest:
	rm -rf $(NEWEST)
	env -u PIP_CONSTRAINT $(MAKE) $(IN_NEWEST) install
	@echo "These versions differ from constraints.txt:"
	@$(NEWEST)/venv/bin/python -m pip freeze --exclude-editable | tr _ - | grep -ivxFf <(tr _ - <constraints.txt) || true
	$(MAKE) $(IN_NEWEST) --keep-going test

# The type checker uses one core for minutes, and installing the tools mostly waits, so both run beside the rest.
test-system:
	@$(MAKE) --no-print-directory --jobs=3 test-types system-suite test-wheel

# The output is shown only if the check fails.
test-types: $(STAMPS)/dev
	nice -n 6 $(PYRIGHT) > $(STAMPS)/types.log 2>&1 || { cat $(STAMPS)/types.log; exit 1; }

system-suite: $(STAMPS)/dev $(STAMPS)/tools
	$(IN_MEMORY) $(PYTEST) --tier system

# One process, so that the tests share one wheel and one environment.
test-wheel: $(STAMPS)/dev
	$(PYTEST) --tier wheel --numprocesses 0

shake: $(STAMPS)/dev
	$(BIN)/python -m tests.shake --processes $(TESTERS) $(BASE:%=--base %) $(TIMES:%=--times %) -- $(ONLY)

# The tests read these variables with `get_size` of tests/support/tiers.py.
SIZES := SEEDS FIRST KINDS ENGINE FAULTS FOR_S FRAMES STATEMENTS FUZZ_MINUTES MINUTES RATE AGE_S KILL_S
RUN_GROUPS = $(strip $(foreach name,$(SIZES),$(if $($(name)),EVIDENCE_$(name)=$($(name)))) \
	$(BIN)/python -m tests.evidence --processes $(TESTERS) $(if $(ANEW),--anew) $(if $(LIST),--list))

evidence: $(STAMPS)/dev
	$(RUN_GROUPS) --only '$(ONLY)'

interop: $(STAMPS)/dev
	$(RUN_GROUPS) --interop $(if $(ALL),all,changed) $(BASE:%=--base %)

search: SEEDS ?= 50
search: $(STAMPS)/dev
	$(RUN_GROUPS) --search --only '$(ONLY)'

hostile: FRAMES ?= 1000000
kills sync-kills: FAULTS ?= 200
remote-kills: FAULTS ?= 100
soak: MINUTES ?= 30
hostile kills sync-kills remote-kills soak: $(STAMPS)/dev
	$(RUN_GROUPS) --only $@

fuzz: $(STAMPS)/dev
	$(RUN_GROUPS) --search --only $@

KIND = $(if $(LIFECYCLE),lifecycle)$(if $(SCALE_OUT),scale-out)$(if $(SYNC),sync)$(if $(REMOTE),remote)$(if $(MISTAKES),mistakes)$(if $(MATERIALIZED),materialized)$(if $(DEDUPLICATION),deduplication)$(if $(STANDBY),standby)
simulate: KINDS ?= $(or $(KIND),nodes)
simulate: SEEDS ?= 100
simulate: FIRST ?= 0
simulate: $(STAMPS)/dev
ifeq ($(SEED)$(NEW),)
	$(RUN_GROUPS) --only $@
else
	$(BIN)/python -m tests.simulation $(KIND:%=--%) $(ENGINE:%=--engine %) \
		$(if $(NEW),--new --for-s $(or $(FOR_S),600),--seed $(SEED))
endif

# The curves are measured even if a cell of the study fails.
study: $(STAMPS)/dev
	$(BIN)/python -m benchmarks study $(if $(ANEW),--anew); code=$$?; \
		$(BIN)/python -m benchmarks curves $(if $(ANEW),--anew) && exit $$code

headlines: $(STAMPS)/dev $(addprefix $(STAMPS)/installed/,clickhouse kafka mirror nginx questdb quix seaweedfs)
	$(BIN)/python -m benchmarks headlines $(STAMPS)/headlines/$$(git rev-parse --short HEAD)

messages: $(STAMPS)/dev
	$(BIN)/python -m gateway.wire.generate

flight-messages: $(STAMPS)/dev
	$(BIN)/python -m gateway.flight.protocol.generate

manifests: $(STAMPS)/dev $(STAMPS)/installed/helm
	$(BIN)/python -m tests.docker.chart

# An incremental build would miss a link from an unchanged page to a heading that was renamed.
docs: $(STAMPS)/docs
	rm -rf build/docs
	$(BIN)/python -m sphinx --quiet --fail-on-warning --fresh-env --conf-dir docs/tooling \
		--doctree-dir $(STAMPS)/doctrees . build/docs
	@echo "Open build/docs/index.html in a browser."

reference python-api: $(STAMPS)/dev
	$(BIN)/python -m docs.tooling.generate

clean:
	rm -rf $(STAMPS) $(VENV) dist build timesplit.egg-info
