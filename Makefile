# The daily verbs; make/ has the others. Each verb does the set-up it needs, and a second run only what changed.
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
# The executable without its symbols, which the tests in tests/sqlx embed.
EMBEDDED := target/sqlx/dqlite
DEBUG_DIST := target/debug-wheel
# Prints one line with the time and the CPU time of a command. Its output goes to target/logs, and is shown if it fails.
STAGE := tools/stage
# In CI, chaos has the same faults each time, and runs alone. `make test-all` draws a new seed.
CI_CHAOS_SEED := 1
# The commit that counts as released.
RELEASED := 550d17ce
# Its Python package and its executable, for the tests of upgrades. They are built unless named.
RELEASED_PACKAGE ?= target/released/$(RELEASED)/python/dqlite
export DQLITE_RELEASED_EXECUTABLE ?= $(CURDIR)/target/released/$(RELEASED)/dqlite

# Cargo would look for the job server of this make.
unexport MAKEFLAGS MFLAGS
# Without its cache, each process of the tests would compile the Python package again.
unexport PYTHONDONTWRITEBYTECODE
# Tests compare Python's time zones with a node's. The Python of conda-forge has rules of its own.
export PYTHONTZPATH ?= /usr/share/zoneinfo

list_verbs = sed -nE 's/^\#\# (.*)/\n\1/p; s/^([a-z0-9-]+):.*\#\# /  \1\t/p' $1 | expand -t 21

.PHONY: help help-all
help:
	$(call list_verbs,Makefile)
	echo; echo 'make help-all also lists test suites, faults, releases and benchmarks.'

help-all:
	$(call list_verbs,$(MAKEFILE_LIST))

.PHONY: build
build: $(INSTALLED) ## the executable and the Python package, in .venv; PROFILE=release optimizes them

.PHONY: demo
demo: build ## a writer sees no error while three nodes restart and their leader is killed
	$(BIN)/python examples/python/demo.py

.PHONY: quick
quick: build-tests ## the short unit tests, which need no node: the loop while editing
	cargo nextest run --locked --lib --filterset 'not test(long_tier)'

.PHONY: test
# Installs no package of the system. A test that lacks one is skipped, and names the command.
test: $(BIN)/.test-tools build-tests build $(if $(LONG),$(EMBEDDED)) ## the tests of Rust, Python and the manual; LONG=1 adds the long ones and sqlx
	tools/run-tests $(if $(LONG),--long)

.PHONY: ci
ci: ## what a change must pass, from a fresh clone
	$(MAKE) verify-sources
	$(MAKE) --jobs=2 build-tests ci-downloads
	$(MAKE) build
	$(MAKE) --jobs=2 test ci-background
	$(MAKE) verify-rust verify-sqlx
	$(MAKE) --assume-old=build-tests chaos SEED=$(CI_CHAOS_SEED)

.PHONY: ci-downloads ci-background
ci-downloads:
	$(MAKE) test-tools lint-tools $(BIN)/.docs-tools

# Tests often wait, and checkers never do. So these run beside the tests, with the lowest priority.
ci-background:
	nice -n 19 $(MAKE) verify-python docs

.PHONY: verify
verify: verify-sources verify-rust verify-sqlx verify-python verify-api verify-rustdoc verify-platforms docs ## the read-only checks: formats, lints, types, documentation, licences, compatibility

.PHONY: verify-sources
verify-sources: $(BIN)/.source-tools ## the checks that need no build: formats, ruff, spelling, the rules of sources
	$(STAGE) rustfmt cargo fmt --all --check
	$(STAGE) "rustfmt of the sqlx tests" cargo fmt --check --manifest-path tests/sqlx/Cargo.toml -p sqlx-tests -p shop
	$(STAGE) ruff bash -c '$(BIN)/ruff check && $(BIN)/ruff format --check'
	$(STAGE) typos $(BIN)/typos
	CARGO_MANIFEST_DIR=$(CURDIR)/crates/dqlite-testkit $(STAGE) "rules of sources" bash -c \
	  'rustc --edition 2024 --test -o target/rules crates/dqlite-testkit/tests/integration/rules/mod.rs && target/rules'

.PHONY: verify-rust
verify-rust: lint-tools
	$(STAGE) clippy cargo clippy --locked --workspace --all-targets --features sqlx-dqlite/chrono,sqlx-dqlite/time,sqlx-dqlite/uuid -- -D warnings
	$(STAGE) "clippy without features" cargo clippy --locked -p dqlite-client -p dqlite --no-default-features -- -D warnings
	$(STAGE) "cargo deny" cargo deny --locked check licenses bans sources
	$(STAGE) "licences of the crates" $(BIN)/python tools/generate-licenses --check

.PHONY: verify-rustdoc
verify-rustdoc:
	RUSTDOCFLAGS="-D warnings" $(STAGE) rustdoc cargo doc --locked --no-deps --document-private-items

.PHONY: verify-python
verify-python: build lint-tools
	$(STAGE) "generated Python" $(BIN)/python tools/generate-python --check
	$(STAGE) "generated reference" $(BIN)/python tools/generate-reference --check
	$(STAGE) pyright $(BIN)/pyright
	DJANGO_SETTINGS_MODULE=django.conf.global_settings $(STAGE) stubtest $(BIN)/python -m mypy.stubtest dqlite dqlitepy dqliteclient dqlitedbapi dqlitewire sqlalchemydqlite --concise --mypy-config-file python/tests/typing/stubtest.ini --allowlist python/tests/typing/stubtest-allow.txt
	$(STAGE) mypy $(BIN)/mypy --strict python/tests/typing

.PHONY: docs
docs: build $(BIN)/.docs-tools ## the manual and the Python API reference as a site with search: target/docs/index.html
	$(STAGE) docs $(BIN)/sphinx-build --fail-on-warning --fresh-env -c tools/site -d target/doctrees . target/docs
	cp target/docs/README.html target/docs/index.html

.PHONY: fix
fix: lint-tools ## rewrite files: formats, what the linters can repair, generated Python, the API reference, the licences of the crates, and the released Rust API
	cargo fmt --all
	$(BIN)/ruff check --fix
	$(BIN)/ruff format
	$(BIN)/python tools/generate-python
	$(BIN)/python tools/generate-reference
	$(BIN)/python tools/generate-licenses
	tools/check-rust-api --store $(RELEASED)

.PHONY: build-release
build-release:
	$(MAKE) build PROFILE=release

.PHONY: bench
bench: build-release target/bench/venv/.installed ## this project beside others, in turns, as docs/performance.md has it (about 90 minutes); PARTS= for some
	cargo build --locked --release -p dqlite-testkit --bin workload
	$(BIN)/python bench/run.py $(PARTS)

.PHONY: clean
clean: ## remove everything that was built or fetched
	rm -rf target $(VENV) $(SUITES) .systems python/dqlite/_bin crates/dqlite-build/packages dist

include $(addprefix make/,suites.mk faults.mk release.mk bench.mk setup.mk)
