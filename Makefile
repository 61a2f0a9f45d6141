# The verbs of this repository. `make help` lists them; each does the set-up it needs, and a second run only what changed.
SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --silent
MAKE += --no-print-directory

PYTHON ?= python3
# Django 6 needs Python 3.12 or newer.
NEW_PYTHON ?= $(shell tools/find-python 3.12)
# Tests run on a debug build, which compiles fast and checks more. Benchmarks ask for `release`.
PROFILE ?= dev
AS_ROOT := $(if $(filter-out 0,$(shell id -u)),sudo)
APT_INSTALL := $(AS_ROOT) apt-get install -qq -y --no-install-recommends
VENV := .venv
BIN := $(VENV)/bin
SUITES := $(CURDIR)/.suites
# With the texts that sources include, and with the directories, which change when a file is removed.
SOURCES := $(shell find crates/. -name tests -prune -o -print) Cargo.toml Cargo.lock
BUILT := target/$(if $(filter dev,$(PROFILE)),debug,$(PROFILE))
EXECUTABLE := python/dqlite/_bin/dqlite
INSTALLED := $(VENV)/.installed-$(PROFILE)
# The same packages and features in every command, so that cargo compiles the crates once.
TESTED := --locked --features dqlite-client/deadpool,dqlite-client/refinery,dqlite-client/stream
# With an example, cargo chooses the features of the tests, and so compiles nothing twice.
BUILD_EXECUTABLE := cargo build $(TESTED) --profile $(PROFILE) --bin dqlite --example quickstart
# Prints one line with the time of a command. Its output goes to target/logs, and is shown if it fails.
STAGE := tools/stage
# The last commit that counts as released.
RELEASED := 8937a087
# The one before it, which only `make test-all` checks. Its nodes load a separate engine.
RELEASED_BEFORE := c9ceebe
# The executable and the engine for the tests of upgrades. They are built unless these name them.
export DQLITE_RELEASED_EXECUTABLE ?= $(CURDIR)/target/released/$(RELEASED)/dqlite
export DQLITE_RELEASED_ENGINE ?= $(CURDIR)/target/released/$(RELEASED)/engine

# Cargo would look for the job server of this make.
unexport MAKEFLAGS MFLAGS

.PHONY: help
help: ## list the verbs
	grep -hE '^[a-z0-9-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 17

.PHONY: build
build: $(INSTALLED) ## the executable and the Python package, in .venv; PROFILE=release optimizes them

.PHONY: demo
demo: build ## three nodes, a killed leader, nothing lost: a scripted failover with a verdict
	$(BIN)/python examples/python/demo.py

.PHONY: quick
quick: build-tests ## the unit tests, which need no node: the loop while editing
	cargo nextest run $(TESTED) --lib

.PHONY: test
test: test-tools build-tests build ## the tests of Rust, Python and the manual, except the slow ones
	tools/run-tests $(TESTED)

.PHONY: test-one
test-one: ## the Rust tests whose names contain NAME, with their output
	cargo nextest run $(TESTED) --cargo-profile $(PROFILE) --run-ignored all --no-capture $(NAME)

.PHONY: test-all
test-all: test-tools build-tests build test-upgrade ## every check: those of `make ci`, and the slow ones
	tools/run-tests --all $(TESTED)
	$(MAKE) verify test-valgrind test-io-errors test-s3 test-containers test-wheel test-install chaos simulate simulate-cluster bench-counts
	env -u DQLITE_RELEASED_EXECUTABLE -u DQLITE_RELEASED_ENGINE $(MAKE) test-upgrade verify-api RELEASED=$(RELEASED_BEFORE)
	$(MAKE) test-arm64 $(if $(MUSL_ROOT),test-musl) test-wine
	$(MAKE) test-sqlalchemy test-sqlite3 test-applications ALL=1
	for version in 5.2 6.0 6.1; do $(MAKE) test-django DJANGO=$$version; done

.PHONY: ci
ci: ## what a submission must pass, from a fresh clone
	$(MAKE) --jobs=2 test-tools lint-tools build-tests $(addprefix $(SUITES)/,django-$(DJANGO) sqlalchemy-2.0 sqlalchemy-2.1)
	$(MAKE) --jobs=2 ci-tests ci-background

# Tests often wait, and compilers never do. So these run beside them, with the lowest priority.
.PHONY: ci-tests ci-background ci-cargo ci-suites
ci-background:
	nice -n 19 $(MAKE) verify-api verify-platforms

# Only `make test-wheel` optimizes the wheel. Its build moves the executable of the tests aside.
ci-tests:
	$(MAKE) wheel WHEEL_PROFILE=dev
	$(MAKE) test
	$(MAKE) --jobs=2 ci-cargo ci-suites

# Cargo locks target/debug, so the commands that need it run in sequence.
ci-cargo:
	nice -n 19 $(MAKE) verify-rust
	$(MAKE) test-valgrind simulate-cluster

ci-suites:
	$(MAKE) --assume-old=build-tests chaos test-django test-sqlalchemy test-sqlite3
	$(MAKE) --assume-old=wheel test-wheel verify-python docs WHEEL_PROFILE=dev

.PHONY: test-valgrind
# Valgrind runs one thread at a time. The heartbeats of several clusters would use all of its time.
VALGRIND := valgrind --quiet --error-exitcode=1 --fair-sched=yes --leak-check=full \
  --show-leak-kinds=definite --errors-for-leak-kinds=definite
test-valgrind: ## the tests of the raft crates under valgrind: no errors, no leaks
	command -v valgrind >/dev/null || { $(AS_ROOT) apt-get update && $(APT_INSTALL) valgrind; }
	$(STAGE) valgrind cargo test --locked -p dqlite-raft --tests \
	  --config 'target."cfg(unix)".runner = "$(VALGRIND)"' -- --test-threads 1

.PHONY: test-io-errors
test-io-errors: build test-tools ## each file operation of a node fails in turn, or the node is killed there (slow); STEP= for a sample
	$(STAGE) "failing file operations" $(BIN)/pytest --numprocesses 8 --dist worksteal --show-capture no tests/io_errors

.PHONY: test-s3
WEED ?= $(SUITES)/seaweedfs/bin/weed
test-s3: build test-tools $(WEED) ## continuous backup to a real S3 server, with outages and slow answers
	WEED=$(abspath $(WEED)) $(STAGE) "S3 tests" tools/loopback-only $(BIN)/pytest tests/s3

$(SUITES)/seaweedfs/bin/weed:
	command -v micromamba >/dev/null || { echo "install micromamba, or name SeaweedFS with WEED=FILE" >&2; exit 1; }
	$(STAGE) "download of SeaweedFS" micromamba create -y -p $(SUITES)/seaweedfs -c conda-forge seaweedfs

.PHONY: test-containers
CONTAINER_TOOLS ?= $(SUITES)/container-tools/bin
test-containers: build test-tools $(CONTAINER_TOOLS) ## the image, Compose and the life of a StatefulSet, in namespaces (as root)
	$(STAGE) "schemas of Kubernetes" $(BIN)/pip install --group containers
	$(STAGE) "container tests" $(AS_ROOT) env CONTAINER_TOOLS=$(abspath $(CONTAINER_TOOLS)) \
	  unshare --net --pid --kill-child --mount-proc $(BIN)/python -B -m pytest -p no:cacheprovider --timeout 600 tests/containers

$(SUITES)/container-tools/bin:
	command -v micromamba >/dev/null || { echo "install micromamba, or name a folder with actionlint and docker-compose in CONTAINER_TOOLS=" >&2; exit 1; }
	$(STAGE) "download of actionlint and Compose" micromamba create -y -p $(@D) -c conda-forge actionlint docker-compose

.PHONY: test-mixed
test-mixed: build-tests ## clusters with unmodified nodes: entries, snapshots and directories in both directions
	cargo nextest run $(TESTED) --status-level pass -E 'test(/^versions::mixed::/)'

.PHONY: test-upgrade
test-upgrade: $(if $(filter $(RELEASED_BEFORE),$(RELEASED)),$(DQLITE_RELEASED_ENGINE))
test-upgrade: build-tests $(DQLITE_RELEASED_EXECUTABLE) ## upgrades clusters of the released commit one node at a time, under writes
	cargo nextest run $(TESTED) --status-level pass --run-ignored all -E 'test(/^versions::upgrade::/)'

$(DQLITE_RELEASED_EXECUTABLE):
	source=$$(mktemp -d); trap 'rm -rf "$$source"' EXIT; \
	git archive $(RELEASED) | tar -x -C "$$source"; \
	$(STAGE) "build of $(RELEASED)" cargo build --locked --manifest-path "$$source/Cargo.toml" \
	  --target-dir "$$source/target" -p dqlite-cli --bin dqlite; \
	install -D -m 755 "$$source/target/debug/dqlite" $@

$(DQLITE_RELEASED_ENGINE): | $(DQLITE_RELEASED_EXECUTABLE)
	$(STAGE) "engine of $(RELEASED)" $(DQLITE_RELEASED_EXECUTABLE) engine install $@

.PHONY: test-sqlalchemy
test-sqlalchemy: build $(SUITES)/sqlalchemy-2.0 $(SUITES)/sqlalchemy-2.1 ## SQLAlchemy's dialect suite, 2.0 and 2.1, each with two of the four drivers; ALL=1 with all
	$(call sqlalchemy_suite,2.0,sqlite-aio$(comma)dqlite)
	$(call sqlalchemy_suite,2.1,sqlite$(comma)dqlite-aio)

comma := ,
sqlalchemy_suite = PYTHONPATH=$(SUITES)/sqlalchemy-$1:python $(STAGE) "SQLAlchemy $1" \
  tools/loopback-only $(BIN)/python python/suites/sqlalchemy/run.py $(if $(ALL),,--variants $2)

.PHONY: test-django
DJANGO ?= 6.1
test-django: build $(SUITES)/django-$(DJANGO) ## Django's own tests on the backend dqlite.django; DJANGO=5.2 or 6.0 for older versions
	PYTHONPATH=$(CURDIR)/python $(STAGE) "Django $(DJANGO)" tools/loopback-only \
	  $(SUITES)/django-$(DJANGO)/bin/python python/suites/django/run.py $(SUITES)/django-$(DJANGO)/source

.PHONY: test-sqlite3
test-sqlite3: build $(SUITES)/sqlite3 ## CPython's own tests of sqlite3, on connections to a node
	$(STAGE) "CPython's sqlite3" tools/loopback-only $(BIN)/python python/suites/sqlite3/run.py $(SUITES)/sqlite3

.PHONY: test-applications
test-applications: build $(SUITES)/applications/.installed ## peewee, Tortoise, diskcache, huey, LangGraph and MLflow through a failover
	PYTHONPATH=$(CURDIR)/python $(STAGE) applications tools/loopback-only \
	  $(SUITES)/applications/bin/pytest -p no:cacheprovider python/suites/applications

.PHONY: wheel
WHEEL_PROFILE ?= release
TARGET :=
DIST := dist$(if $(TARGET),/$(TARGET))
wheel: $(BIN)/.tools ## the wheel for every Linux with glibc 2.17 or newer, in dist; TARGET= for arm64 or musl: wheel and executable in dist/TARGET
	$(STAGE) "wheel tools" $(BIN)/pip install --group wheel
	rm -f $(DIST)/dqlite-*.whl
	PATH=$(CURDIR)/$(BIN):$$PATH $(STAGE) "$(strip wheel $(TARGET))" $(if $(TARGET),tools/with-target $(TARGET)) \
	  $(BIN)/pip wheel --no-build-isolation --no-deps --wheel-dir $(DIST) \
	  --config-settings portable=true --config-settings profile=$(WHEEL_PROFILE) \
	  $(if $(TARGET),--config-settings target=$(TARGET)) .
ifneq ($(TARGET),)
	$(BIN)/python -c 'import sys, zipfile; sys.stdout.buffer.write(zipfile.ZipFile(sys.argv[1]).read("dqlite/_bin/dqlite"))' \
	  $(DIST)/dqlite-*.whl >$(DIST)/dqlite
	chmod 755 $(DIST)/dqlite
endif

.PHONY: crates
crates: ## the packaged crates with Debian's libraries inside, in target/package
	$(STAGE) "Debian's libraries" cargo run --locked -p dqlite-build --bin pack-libraries
	$(STAGE) crates cargo package --locked --allow-dirty --workspace --exclude dqlite-testkit --exclude dqlite-python \
	  $(if $(filter-out release,$(WHEEL_PROFILE)),--no-verify)

.PHONY: dist
DIST_TARGETS ?= $(foreach libc,gnu musl,x86_64-unknown-linux-$(libc) aarch64-unknown-linux-$(libc))
dist: docs crates ## a release for Linux in dist/release: wheels, crates, executables, images, manual; WHEEL_PROFILE=dev and DIST_TARGETS= to try it
	$(STAGE) "Debian packages of images" $(APT_INSTALL) ca-certificates libc6-amd64-cross libc6-arm64-cross tzdata
	PATH=$(CURDIR)/$(BIN):$$PATH PYTHONPATH=tools $(STAGE) "source distribution" \
	  $(BIN)/python -c 'import build_backend; build_backend.build_sdist("dist")'
	for target in $(DIST_TARGETS); do $(MAKE) wheel TARGET=$$target; done
	$(STAGE) --show "files of the release" tools/pack-release $(WHEEL_PROFILE) $(DIST_TARGETS)

.PHONY: image
image: build-release ## the container image for this machine: dist/dqlite-image.tar
	mkdir -p dist
	strip -o target/release/dqlite-stripped target/release/dqlite
	tools/build-image target/release/dqlite-stripped dist/dqlite-image.tar

.PHONY: test-wheel
test-wheel: build test-tools wheel ## installs the wheel in new environments
	$(STAGE) "wheel tests" $(BIN)/pytest tests/install/test_wheel.py tests/install/test_bad_input.py \
	  $(if $(filter-out release,$(WHEEL_PROFILE)),-k 'not optimized')

.PHONY: test-install
test-install: build test-tools ## installs in new environments from a git URL, the source distribution and the Rust crate
	$(STAGE) "installation tests" $(BIN)/pytest tests/install/test_{distributions,python_source,rust}.py

.PHONY: test-systems
test-systems: test-tools wheel ## the wheel in minimal systems of Debian 11, 13 and the next one (as root)
	command -v debootstrap >/dev/null || $(APT_INSTALL) debootstrap
	$(BIN)/pytest tests/systems

.PHONY: test-arm64
test-arm64: build test-tools ## the wheel for arm64 under QEMU: README, failover, stored data, a cluster of both processors
	command -v qemu-aarch64-static >/dev/null || { $(AS_ROOT) apt-get update && $(APT_INSTALL) qemu-user-static; }
	test -d $(SUITES)/python-arm64 || $(STAGE) "Python for arm64" tests/ports/install-python $(SUITES)/python-arm64
	$(call test_port,aarch64-unknown-linux-gnu,$(SUITES)/python-arm64)

.PHONY: test-musl
test-musl: build test-tools ## the same with the wheel for musl, in the Python for musl at MUSL_ROOT/usr/bin/python3.11
	test -x $(MUSL_ROOT)/usr/bin/python3.11 -a -n "$(MUSL_ROOT)" || { echo "Debian has no Python for musl: name one with MUSL_ROOT=DIRECTORY" >&2; exit 1; }
	$(call test_port,x86_64-unknown-linux-musl,$(MUSL_ROOT))

define test_port
$(MAKE) wheel TARGET=$1
$(STAGE) "tests on $1" tests/ports/run $1 $2 tests/ports python/tests/test_stored_data.py
endef

.PHONY: chaos
DURATION ?= 100
chaos: build-tests build ## kills, freezes, cuts off and stops nodes of real clusters while clients work, for DURATION seconds; the verdict is the last line
	$(STAGE) --show chaos target/debug/chaos $(EXECUTABLE) --python $(BIN)/python --duration $(DURATION) $(if $(SEED),--seed $(SEED))

.PHONY: simulate
simulate: build-tests ## 10,000 seeds of leader changes, partitions and crashes under the Rust client
	DQLITE_SIM_SEEDS=$${DQLITE_SIM_SEEDS:-10000} $(STAGE) simulation cargo nextest run $(TESTED) -E 'test(/^sim::/)'

.PHONY: simulate-cluster
SIMULATE_CLUSTER := cargo test $(TESTED) --lib -- --nocapture simulation::tests::clusters
simulate-cluster: build-tests ## whole clusters under simulated faults, for a minute; SEEDS= runs so many, SEED= prints the events of one
	tools/plant-faults --check
	DQLITE_SIM_SEED=$(SEED) DQLITE_SIM_SEEDS=$(or $(SEEDS),1000000) DQLITE_SIM_SECONDS=$(if $(SEEDS),,60) \
	  $(if $(SEED),,$(STAGE) "simulated clusters") $(SIMULATE_CLUSTER)

.PHONY: plant-faults
plant-faults: build-tests ## puts faults into the source, one at a time, and shows the seed that finds each (slow)
	DQLITE_SIM_SEEDS=$(or $(SEEDS),100000) tools/plant-faults $(NAME) -- $(SIMULATE_CLUSTER)

.PHONY: poison
poison: build-tests ## inputs that kill a stock engine: what they do to one, and to a node of ours (slow, 10 GB of memory)
	target/debug/poison --stock
	DQLITE_POISON=slow target/debug/poison --executable target/debug/dqlite

.PHONY: drill-exact
SECONDS_PER_DRILL ?= 60
drill-exact: build-tests ## count through killed leaders, with and without tokens; the verdict is the last line
	target/debug/exactly-once-drill $(SECONDS_PER_DRILL) target/debug/dqlite

.PHONY: verify
verify: verify-rust verify-python verify-api verify-platforms docs ## the read-only checks: formats, lints, types, documentation, licences, compatibility

.PHONY: verify-rust
verify-rust: lint-tools
	$(STAGE) rustfmt cargo fmt --all --check
	$(STAGE) clippy cargo clippy --locked --workspace --all-targets -- -D warnings
	$(STAGE) "clippy without features" cargo clippy --locked -p dqlite-client -p dqlite --no-default-features -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(STAGE) rustdoc cargo doc --locked --no-deps --document-private-items
	$(STAGE) "cargo deny" cargo deny --locked check licenses bans sources

.PHONY: verify-python
verify-python: build lint-tools
	$(STAGE) ruff bash -c '$(BIN)/ruff check && $(BIN)/ruff format --check'
	$(STAGE) "generated Python" $(BIN)/python tools/generate-python --check
	$(STAGE) pyright $(BIN)/pyright
	DJANGO_SETTINGS_MODULE=django.conf.global_settings $(STAGE) stubtest $(BIN)/python -m mypy.stubtest dqlite dqlitepy dqliteclient dqlitedbapi dqlitewire --concise --mypy-config-file python/tests/typing/stubtest.ini --allowlist python/tests/typing/stubtest-allow.txt
	$(STAGE) mypy $(BIN)/mypy --strict python/tests/typing
	$(STAGE) typos $(BIN)/typos

.PHONY: verify-platforms
# A Rust with the standard libraries for macOS and Windows.
DESKTOP_RUST ?= $(SUITES)/desktop-rust
verify-platforms: | $(DESKTOP_RUST)/bin/cargo ## the client, the shell and the Python module compile for macOS and Windows
	PATH=$(DESKTOP_RUST)/bin:$$PATH $(STAGE) "macOS and Windows" tools/check-platforms --target-dir target/desktop

$(SUITES)/desktop-rust/bin/cargo:
	command -v micromamba >/dev/null || { echo "install micromamba, or name a Rust that has the targets \
	aarch64-apple-darwin and x86_64-pc-windows-msvc with DESKTOP_RUST=DIRECTORY" >&2; exit 1; }
	$(STAGE) "download of Rust" micromamba create -y -p $(SUITES)/desktop-rust -c conda-forge --no-deps \
	  {rust,rust-src,rust-std-{$$(rustc --print host-tuple),aarch64-apple-darwin,x86_64-pc-windows-msvc}}=1.96.0

.PHONY: test-wine
WINDOWS_PYTHON ?= $(SUITES)/windows-python
test-wine: build test-tools | $(DESKTOP_RUST)/bin/cargo $(WINDOWS_PYTHON)/python.exe ## the shell and the Python package for Windows under Wine, against real nodes
	{ command -v wine && command -v x86_64-w64-mingw32-gcc; } >/dev/null || \
	  $(STAGE) "Wine and MinGW" $(APT_INSTALL) wine wine64 gcc-mingw-w64-x86-64-win32
	PATH=$(DESKTOP_RUST)/bin:$$PATH $(STAGE) "build for Windows" tests/wine/build target/wine
	WINDOWS_BUILD=$(CURDIR)/target/wine/x86_64-pc-windows-gnu/debug WINDOWS_PYTHON=$(WINDOWS_PYTHON) \
	  $(STAGE) "Wine tests" tools/loopback-only $(BIN)/pytest tests/wine

$(SUITES)/windows-python/python.exe:
	command -v micromamba >/dev/null || { echo "install micromamba, or name a Python for Windows with WINDOWS_PYTHON=DIRECTORY" >&2; exit 1; }
	$(STAGE) "download of Python" micromamba create -y -p $(@D) --platform win-64 -c conda-forge python=3.11

.PHONY: verify-api
verify-api: lint-tools
	$(STAGE) "Python API" $(BIN)/python tools/check-python-api $(RELEASED)
	$(STAGE) "Rust API" tools/check-rust-api $(RELEASED)

.PHONY: docs
docs: build $(BIN)/.docs-tools ## the manual and the Python API reference as a site with search: target/docs/index.html
	$(STAGE) docs $(BIN)/sphinx-build --fail-on-warning --fresh-env -c tools/site -d target/doctrees . target/docs
	cp target/docs/README.html target/docs/index.html

.PHONY: fix
fix: lint-tools ## rewrite files: formats, what the linters can repair, and generated Python
	cargo fmt --all
	$(BIN)/ruff check --fix
	$(BIN)/ruff format
	$(BIN)/python tools/generate-python

.PHONY: build-release
build-release:
	$(MAKE) build PROFILE=release

.PHONY: bench
bench: build-release target/bench/venv/.installed ## this project beside others, in turns, as docs/performance.md has it (10 minutes); PARTS= for some
	cargo build --locked --release -p dqlite-testkit --bin workload
	$(BIN)/python bench/run.py $(PARTS)

# dqlite-client needs Python 3.13; with an older one the comparison leaves it out.
target/bench/venv/.installed: bench/requirements.txt
	$(or $(shell tools/find-python 3.13),$(PYTHON)) -m venv $(@D)
	$(STAGE) "packages of the benchmarks" $(@D)/bin/pip install --requirement $<
	touch $@

.PHONY: bench-hiqlite
bench-hiqlite: ## builds hiqlite, so that `make bench` compares with it
	cargo build --locked --release --manifest-path bench/hiqlite/Cargo.toml --target-dir target/bench/hiqlite

.PHONY: scale
scale: build-release ## 100 to 8000 MiB: memory, start, a lost machine, backup (23 GB of memory, 42 GB of disk)
	$(BIN)/python bench/scale.py --mebibytes 100 700 2000
	$(BIN)/python bench/scale.py --mebibytes 8000 --nodes 1 --many

.PHONY: bench-arrow
bench-arrow: build-release ## bulk loads against single inserts, Arrow against rows
	$(BIN)/python bench/arrow.py

.PHONY: bench-client
bench-client: ## the Rust client against a bare socket and against the engine's own time
	cargo run --locked --release -p dqlite-client --example floor

.PHONY: bench-codec
bench-codec: ## speed of the codec: rows, parameters, requests
	cargo bench --locked -p dqlite-proto --bench codec

.PHONY: bench-counts
bench-counts: ## instructions of the codec against the committed table: the gate that noise cannot move
	command -v valgrind >/dev/null || { $(AS_ROOT) apt-get update && $(APT_INSTALL) valgrind; }
	$(STAGE) "instruction counts" tools/count-instructions

.PHONY: clean
clean: ## remove everything that was built or fetched
	rm -rf target $(VENV) $(SUITES) .systems python/dqlite/_bin crates/dqlite-build/packages dist

.PHONY: build-tests
build-tests:
	command -v cargo-nextest >/dev/null || $(STAGE) nextest cargo install --locked cargo-nextest
	$(STAGE) "build of the tests" cargo build $(TESTED) --bins --tests

# The shell is compared with sqlite3, a browser opens the console, the tutorial uses curl, strace
# watches a backup sync, and promtool checks the alert rules.
.PHONY: test-tools
test-tools: $(BIN)/.test-tools
	apt-cache show libdqlite0 >/dev/null 2>&1 || $(STAGE) "package lists" $(AS_ROOT) apt-get update
	{ command -v sqlite3 && command -v chromedriver && command -v ip && command -v curl && command -v strace; } >/dev/null || \
	  $(STAGE) "Debian packages" $(APT_INSTALL) sqlite3 chromium chromium-driver iproute2 curl strace
	command -v promtool >/dev/null || $(MAKE) $(BIN)/promtool

# Debian 12 has it in the package of the server, whose installation would start a service.
$(BIN)/promtool:
	folder=$$(mktemp -d); trap 'rm -rf "$$folder"' EXIT; \
	$(STAGE) promtool bash -c "cd $$folder && { apt-get download promtool || apt-get download prometheus; }"; \
	dpkg-deb --extract "$$folder"/*.deb "$$folder/files"; \
	install -m 755 "$$folder/files/usr/bin/promtool" $@

.PHONY: lint-tools
lint-tools: $(BIN)/.lint-tools
	command -v cargo-deny >/dev/null || $(STAGE) cargo-deny cargo install --locked cargo-deny

# Debian splits venv from python3; a machine without it gets the package.
$(BIN)/.tools: pyproject.toml
	$(PYTHON) -c 'import ensurepip' 2>/dev/null || $(APT_INSTALL) python3-venv
	test -x $(BIN)/python || $(PYTHON) -m venv $(VENV)
	$(STAGE) maturin bash -c '$(BIN)/pip install --upgrade pip && $(BIN)/pip install --group build'
	touch $@

$(BIN)/.test-tools: $(BIN)/.tools
	$(STAGE) "Python test tools" $(BIN)/pip install --group test
	touch $@

# The type checkers read the packages that the tests use.
$(BIN)/.lint-tools: $(BIN)/.test-tools
	$(STAGE) "Python linters" $(BIN)/pip install --group lint
	touch $@

# The API reference imports SQLAlchemy and Django.
$(BIN)/.docs-tools: $(BIN)/.test-tools
	$(STAGE) Sphinx $(BIN)/pip install --group docs
	touch $@

$(SUITES)/sqlalchemy-%: | $(BIN)/.test-tools
	$(STAGE) "download of SQLAlchemy $*" $(BIN)/pip install --target $@ "sqlalchemy[asyncio]~=$*.0"

$(SUITES)/sqlite3:
	$(STAGE) "download of CPython's tests" python/suites/sqlite3/install $@

$(SUITES)/applications/.installed: python/suites/applications/requirements.txt
	$(PYTHON) -m venv $(@D)
	$(STAGE) "download of the applications" $(@D)/bin/pip install --requirement $<
	touch $@

$(SUITES)/django-%:
	$(STAGE) "download of Django $*" python/suites/django/install "$(NEW_PYTHON)" $* $@

# The stamp gets the time at which the build began: what changes meanwhile is built next time.
$(INSTALLED): $(SOURCES) $(BIN)/.tools
	began=$$(date +@%s.%N); \
	$(STAGE) "build of the executable" $(BUILD_EXECUTABLE); \
	install -D -m 755 $(BUILT)/dqlite $(EXECUTABLE); \
	VIRTUAL_ENV=$(CURDIR)/$(VENV) $(STAGE) "build of the Python module" $(BIN)/maturin develop --profile $(PROFILE) --locked; \
	rm -f $(VENV)/.installed-*; \
	touch --date=$$began $@
