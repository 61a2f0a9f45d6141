## Benchmarks

# The published figures are of Python 3.13. An older one also works.
target/bench/venv/.installed: bench/requirements.txt
	$(or $(shell tools/find-python 3.13),$(PYTHON)) -m venv $(@D)
	$(STAGE) "packages of the benchmarks" $(@D)/bin/pip install --requirement $<
	touch $@

.PHONY: scale
scale: ## 10 GiB under a memory limit of 512 MiB, beside SQLite and PostgreSQL (as root, 70 GB of disk)
	$(MAKE) bench PARTS=scale

.PHONY: bench-arrow
bench-arrow: build-release ## bulk loads against single inserts, Arrow against rows
	$(BIN)/python bench/arrow.py

.PHONY: bench-client
bench-client: ## the Rust client against a bare socket and against the server's own time
	cargo run --locked --release -p dqlite-client --example floor

.PHONY: bench-codec
bench-codec: ## speed of the codec: rows, parameters, requests
	cargo bench --locked -p dqlite-proto --bench codec

.PHONY: bench-counts
bench-counts: build-release ## instructions of the codec and of a node against the committed table: the gate that noise cannot move
	command -v valgrind >/dev/null || { $(AS_ROOT) apt-get update && $(APT_INSTALL) valgrind; }
	$(STAGE) "instruction counts" $(BIN)/python tools/count-instructions
