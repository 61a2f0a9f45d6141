# The verbs of this repository. `make help` lists them; each does the set-up it needs, and a second run only what changed.
SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory

PYTHON ?= python3
AS_ROOT := $(if $(filter-out 0,$(shell id -u)),sudo)
VENV := .venv
BIN := $(VENV)/bin
ENGINE := .engine
SUITES := $(CURDIR)/.suites
EXECUTABLE := python/dqlite/_bin/dqlite
# With the texts that sources include, and with the directories, which change when a file is removed.
SOURCES := $(shell find crates -name tests -prune -o -print) Cargo.toml Cargo.lock
NATIVE := $(VENV)/.native
# The same packages and features in every command, so that cargo compiles the crates once.
TESTED := --locked --features dqlite-client/deadpool,dqlite-client/refinery,dqlite-client/stream

# For steps that leave a CPU idle. `test` and `chaos` run alone.
TWO_AT_A_TIME = $(MAKE) --jobs=2 --output-sync=line
# Cargo would look for the job server of this make.
unexport MAKEFLAGS MFLAGS

# Tests and the demo take the engine of this checkout and nothing that happens to be installed.
export DQLITE_ENGINE := $(CURDIR)/$(ENGINE)
export CARGO_TERM_COLOR ?= always

.PHONY: help
help: ## list the verbs
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 14

.PHONY: setup
setup: $(BIN)/.tools $(ENGINE)/BUNDLE.json ## Python tools, Rust test runner, engine bundle, sqlite3 for comparisons
	@command -v cargo-nextest >/dev/null || cargo install --locked cargo-nextest
	@apt-cache show libdqlite0 >/dev/null 2>&1 || $(AS_ROOT) apt-get update
	@command -v sqlite3 >/dev/null || $(AS_ROOT) apt-get install -y sqlite3

.PHONY: build
build: setup $(NATIVE) ## the executable and the Python package, in $(VENV)

.PHONY: build-tests
build-tests: setup
	cargo nextest run $(TESTED) --no-run

.PHONY: demo
demo: build ## three nodes, a killed leader, nothing lost: a scripted failover with a verdict
	@$(BIN)/python examples/python/demo.py

.PHONY: quick
quick: setup ## what needs no node: protocol, client, Rust units; the loop while editing
	cargo nextest run --locked -p dqlite-proto -p dqlite-client -p libdqlite-sys -p dqlite-node -p dqlite --lib

.PHONY: test
test: build browser ## every test: Rust, documentation examples, Python
	cargo nextest run $(TESTED) --no-fail-fast
	cargo test $(TESTED) --doc
	$(BIN)/pytest

# For the tests of the console page.
.PHONY: browser
browser: setup
	@command -v chromedriver >/dev/null || $(AS_ROOT) apt-get install -qq -y --no-install-recommends chromium chromium-driver

.PHONY: test-sqlalchemy
test-sqlalchemy: build $(SUITES)/sqlalchemy-2.0 $(SUITES)/sqlalchemy-2.1 ## SQLAlchemy's dialect suite, 2.0 and 2.1, sync and asyncio
	PYTHONPATH=$(SUITES)/sqlalchemy-2.0:python tools/loopback-only $(BIN)/python python/suites/sqlalchemy/run.py
	PYTHONPATH=$(SUITES)/sqlalchemy-2.1:python tools/loopback-only $(BIN)/python python/suites/sqlalchemy/run.py

.PHONY: test-django
test-django: build $(SUITES)/django ## Django's own tests on the backend dqlite.django
	PYTHONPATH=$(SUITES)/django/lib:$(CURDIR)/python tools/loopback-only $(BIN)/python python/suites/django/run.py $(SUITES)/django/source

.PHONY: wheel
wheel: $(BIN)/.tools ## the wheel for every Linux with glibc 2.17 or newer, in dist
	$(BIN)/pip install --quiet --group wheel
	rm -f dist/dqlite-*.whl
	PATH=$(CURDIR)/$(BIN):$$PATH $(BIN)/pip wheel --no-build-isolation --no-deps --wheel-dir dist --config-settings portable=true .

.PHONY: test-wheel
test-wheel: build wheel ## installs the wheel in new environments
	$(BIN)/pytest tests/install/test_wheel.py tests/install/test_bad_input.py

.PHONY: test-install
test-install: build wheel ## installs in new environments: wheel, git URL, source distribution, Rust crate
	$(BIN)/pytest tests/install

.PHONY: test-systems
test-systems: wheel ## the wheel in minimal systems of Debian 11, 13 and the next one (as root)
	@command -v debootstrap >/dev/null || $(AS_ROOT) apt-get install -y debootstrap
	$(BIN)/pytest tests/systems

.PHONY: verify
verify: verify-rust verify-python ## the read-only checks: formats, lints, types, documentation, licences

.PHONY: verify-rust
verify-rust: $(BIN)/.gates
	cargo fmt --all --check
	cargo clippy --locked --profile lint --workspace --all-targets -- -D warnings
	cargo clippy --locked --profile lint -p dqlite-client -p dqlite --no-default-features -- -D warnings
	RUSTDOCFLAGS="-D warnings" cargo doc --locked --profile lint --no-deps --document-private-items
	cargo deny --locked check licenses bans sources

.PHONY: verify-python
verify-python: build $(BIN)/.gates
	$(BIN)/ruff check
	$(BIN)/ruff format --check
	$(BIN)/pyright
	DJANGO_SETTINGS_MODULE=django.conf.global_settings $(BIN)/python -m mypy.stubtest dqlite dqlitepy dqliteclient dqlitedbapi dqlitewire --concise --mypy-config-file python/tests/typing/stubtest.ini --allowlist python/tests/typing/stubtest-allow.txt
	$(BIN)/mypy --strict python/tests/typing
	$(BIN)/typos

.PHONY: fix
fix: setup ## rewrite files: formats and what the linters can repair
	cargo fmt --all
	$(BIN)/ruff check --fix
	$(BIN)/ruff format

.PHONY: poison
poison: $(ENGINE)/BUNDLE.json ## inputs that kill a stock engine: what they do to one, and to a node of ours (slow, 10 GB of memory)
	cargo build --locked -p dqlite-cli -p dqlite-testkit
	target/debug/poison --stock
	DQLITE_POISON=slow target/debug/poison --executable target/debug/dqlite

.PHONY: drill-exact
SECONDS_PER_DRILL ?= 60
drill-exact: $(ENGINE)/BUNDLE.json ## count through killed leaders, with and without tokens; the verdict is the last line
	cargo build --locked -p dqlite-cli -p dqlite-testkit
	target/debug/exactly-once-drill $(SECONDS_PER_DRILL) target/debug/dqlite

.PHONY: chaos
DURATION ?= 100
chaos: build build-tests ## kills, freezes, cuts off and stops nodes of real clusters while clients work, for DURATION seconds; the verdict is the last line
	target/debug/chaos $(EXECUTABLE) --python $(BIN)/python --duration $(DURATION) $(if $(SEED),--seed $(SEED))

.PHONY: bench
bench: build ## this project beside others, in turns, as docs/performance.md has it (10 minutes); PARTS= for some
	cargo build --locked --release -p dqlite-testkit --bin workload
	$(BIN)/python bench/run.py $(PARTS)

.PHONY: bench-hiqlite
bench-hiqlite: ## builds hiqlite, so that `make bench` compares with it
	cargo build --locked --release --manifest-path bench/hiqlite/Cargo.toml --target-dir target/bench/hiqlite

.PHONY: scale
scale: build ## 100 to 8000 MiB: memory, start, a lost machine, backup (23 GB of memory, 42 GB of disk)
	$(BIN)/python bench/scale.py --mebibytes 100 700 2000
	$(BIN)/python bench/scale.py --mebibytes 8000 --nodes 1 --many

.PHONY: bench-arrow
bench-arrow: build ## bulk loads against single inserts, Arrow against rows
	$(BIN)/python bench/arrow.py

.PHONY: bench-client
bench-client: $(ENGINE)/BUNDLE.json ## the Rust client against a bare socket and against the engine's own time
	cargo run --locked --release -p dqlite-client --example floor

.PHONY: bench-gateway
bench-gateway: $(ENGINE)/BUNDLE.json ## what the gateway adds to a point query and to 60 rows, beside direct connections
	cargo run --locked --release -p dqlite-cli --example latency

.PHONY: bench-codec
bench-codec: ## speed of the codec: rows, parameters, requests
	cargo bench --locked -p dqlite-proto --bench codec

.PHONY: bench-counts
bench-counts: ## instructions of the codec against the committed table: the gate that noise cannot move
	@command -v valgrind >/dev/null || { $(AS_ROOT) apt-get update && $(AS_ROOT) apt-get install -y valgrind; }
	tools/count-instructions

.PHONY: simulate
simulate: setup ## 10,000 seeds of leader changes, partitions and crashes under the Rust client
	DQLITE_SIM_SEEDS=$${DQLITE_SIM_SEEDS:-10000} cargo nextest run $(TESTED) -E 'binary(=sim)'

.PHONY: ci
ci: setup browser $(BIN)/.gates ## what a submission must pass, from a fresh clone
	$(TWO_AT_A_TIME) verify-rust verify-python bench-counts build-tests
	$(MAKE) test chaos
	$(TWO_AT_A_TIME) wheel test-django test-sqlalchemy simulate test-wheel

.PHONY: clean
clean: ## remove everything that was built or fetched
	rm -rf target $(VENV) $(ENGINE) $(SUITES) .systems python/dqlite/_bin dist

$(ENGINE)/BUNDLE.json:
	tools/engine-bundle $(ENGINE)

# Debian splits venv from python3; a machine without it gets the package.
$(BIN)/python:
	@$(PYTHON) -c 'import ensurepip' 2>/dev/null || $(AS_ROOT) apt-get install -y python3-venv
	$(PYTHON) -m venv $(VENV)

$(BIN)/.tools: $(BIN)/python pyproject.toml
	$(BIN)/pip install --quiet --upgrade pip
	$(BIN)/pip install --quiet --group test
	@touch $@

$(BIN)/.gates: $(BIN)/.tools
	$(BIN)/pip install --quiet --group lint
	@command -v cargo-deny >/dev/null || cargo install --locked cargo-deny
	@touch $@

$(SUITES)/sqlalchemy-%: | $(BIN)/.tools
	$(BIN)/pip install --quiet --target $@ "sqlalchemy[asyncio]~=$*.0"

$(SUITES)/django: | $(BIN)/.tools
	$(BIN)/pip install --quiet --target $@/lib "Django~=5.2.0" jinja2 pyyaml tblib tzdata
	$(BIN)/pip download --quiet --no-deps --no-binary :all: --dest $@ "Django~=5.2.0"
	mkdir -p $@/source && tar -xzf $@/*.tar.gz -C $@/source --strip-components 1

# Both products get the time at which their build began: what changes meanwhile is built next time.
$(EXECUTABLE): $(SOURCES)
	began=$$(date +@%s.%N); \
	cargo build --locked --release -p dqlite-cli; \
	install -D -m 755 target/release/dqlite $@; \
	touch --date=$$began $@

$(NATIVE): $(EXECUTABLE) pyproject.toml $(BIN)/.tools
	began=$$(date +@%s.%N); \
	VIRTUAL_ENV=$(CURDIR)/$(VENV) $(BIN)/maturin develop --release --locked --quiet; \
	touch --date=$$began $@
