# What the verbs install and build before they run.

.PHONY: build-tests
# A newer nextest may need a newer Rust. Its optimized build would take minutes longer.
build-tests:
	cargo nextest --version >/dev/null 2>&1 || $(STAGE) nextest cargo install --locked --debug cargo-nextest@0.9.154
	$(STAGE) "build of the tests" cargo build --locked --bins --tests

# The shell is compared with sqlite3, a browser opens the console, the tutorial uses curl, strace
# watches a backup sync, promtool checks the alert rules, HAProxy and nginx run their files in
# deploy/, openssl makes their certificate, gpg signs a mirror, Django's data moves to and from
# PostgreSQL, and wheels are installed in a new venv.
.PHONY: test-tools
test-tools: $(BIN)/.test-tools
	apt-cache show libdqlite0 >/dev/null 2>&1 || $(STAGE) "package lists" $(AS_ROOT) apt-get update
	{ command -v sqlite3 && command -v chromedriver && command -v ip && command -v curl && command -v strace && command -v xz && command -v gpg && command -v gpg-agent && command -v openssl; } >/dev/null || \
	  $(STAGE) "Debian packages" $(APT_INSTALL) sqlite3 chromium chromium-driver iproute2 curl strace xz-utils gpg gpg-agent openssl
	$(PYTHON) -c 'import ensurepip' 2>/dev/null || $(STAGE) python3-venv $(APT_INSTALL) python3-venv
	command -v promtool >/dev/null || $(MAKE) $(BIN)/promtool
	command -v haproxy >/dev/null || $(MAKE) $(BIN)/haproxy
	command -v nginx >/dev/null || $(MAKE) $(BIN)/nginx
	$(MAKE) $(BIN)/postgres $(BIN)/sqlite3-recover

# Debian 12 has it in the package of the server, whose installation would start a service.
$(BIN)/promtool: | $(BIN)/.tools
	folder=$$(mktemp -d); trap 'rm -rf "$$folder"' EXIT; \
	$(STAGE) promtool bash -c "cd $$folder && { apt-get download promtool || apt-get download prometheus; }"; \
	dpkg-deb --extract "$$folder"/*.deb "$$folder/files"; \
	install -m 755 "$$folder/files/usr/bin/promtool" $@

# Its package would start a service, too. So only the libraries that it needs are installed.
$(BIN)/haproxy: | $(BIN)/.tools
	folder=$$(mktemp -d); trap 'rm -rf "$$folder"' EXIT; \
	$(STAGE) HAProxy bash -c "cd $$folder && apt-get download haproxy"; \
	$(STAGE) "libraries of HAProxy" $(AS_ROOT) apt-get satisfy -qq -y --no-install-recommends \
	  "$$(dpkg-deb --field "$$folder"/*.deb Depends)"; \
	dpkg-deb --extract "$$folder"/*.deb "$$folder/files"; \
	install -m 755 "$$folder/files/usr/sbin/haproxy" $@

# The same holds for nginx, whose service is in nginx-common.
$(BIN)/nginx: | $(BIN)/.tools
	folder=$$(mktemp -d); trap 'rm -rf "$$folder"' EXIT; \
	$(STAGE) nginx bash -c "cd $$folder && apt-get download nginx"; \
	$(STAGE) "libraries of nginx" $(AS_ROOT) apt-get satisfy -qq -y --no-install-recommends \
	  "$$(dpkg-deb --field "$$folder"/*.deb Depends | sed 's/, nginx-common[^,]*//g')"; \
	dpkg-deb --extract "$$folder"/*.deb "$$folder/files"; \
	install -m 755 "$$folder/files/usr/sbin/nginx" $@

# And for PostgreSQL, whose service is in postgresql-common. The server finds its other files
# relative to its executable, so the whole package is kept.
$(BIN)/postgres: | $(BIN)/.tools
	folder=$$(mktemp -d); trap 'rm -rf "$$folder"' EXIT; \
	package=$$(apt-cache depends postgresql | sed -n 's/ *Depends: \(postgresql-[0-9]*\)$$/\1/p'); \
	$(STAGE) PostgreSQL bash -c "cd $$folder && apt-get download $$package"; \
	$(STAGE) "libraries of PostgreSQL" $(AS_ROOT) apt-get satisfy -qq -y --no-install-recommends \
	  "$$(dpkg-deb --field "$$folder"/*.deb Depends | sed 's/, postgresql-[^,]*//g')"; \
	dpkg-deb --extract "$$folder"/*.deb $(VENV)/postgresql; \
	ln -sfr $(VENV)/postgresql/usr/lib/postgresql/*/bin/postgres $@

# The tests of `backup --salvage` run `.recover`.
$(BIN)/sqlite3-recover: | $(BIN)/.tools
	$(STAGE) "sqlite3 of Debian 13" tools/install-sqlite3-recover $@

.PHONY: lint-tools
lint-tools: $(BIN)/.lint-tools
	command -v cargo-deny >/dev/null || $(STAGE) cargo-deny cargo install --locked cargo-deny

$(BIN)/.tools: pyproject.toml
	test -x $(BIN)/pip || $(STAGE) "virtual environment" tools/create-venv $(PYTHON) $(VENV)
	$(STAGE) maturin bash -c '$(BIN)/pip install --upgrade pip && $(BIN)/pip install --group build'
	touch $@

$(BIN)/.test-tools: $(BIN)/.tools
	$(BIN)/python -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { echo "The tools of the tests need \
	Python 3.11 or newer. Remove $(VENV), and run make again with PYTHON=python3.11, for example." >&2; exit 1; }
	$(STAGE) "Python test tools" $(BIN)/pip install --group test
	touch $@

$(BIN)/.source-tools: $(BIN)/.tools
	$(STAGE) "ruff and typos" $(BIN)/pip install --group sources
	touch $@

# The type checkers read the packages that the tests use.
$(BIN)/.lint-tools: $(BIN)/.test-tools
	$(STAGE) "Python linters" $(BIN)/pip install --group lint
	touch $@

$(BIN)/.docs-tools: $(BIN)/.tools
	$(STAGE) Sphinx $(BIN)/pip install --group docs
	touch $@

# Cargo compiles a crate again for each set of features. With these features, the executable shares
# its crates with the module, and in a debug build with the tests, too.
SHARED_CRATES := --features dqlite-python/$(if $(filter dev,$(PROFILE)),beside-tests,beside-executable)

# The stamp gets the time at which the build began: what changes meanwhile is built next time.
# Only cargo knows whether an earlier build obeys DQLITE_PINNED_ONLY, so make must not skip it.
# A wheel's build that was killed may have taken the executable away.
.PHONY: ask-cargo
$(INSTALLED): $(SOURCES) $(BIN)/.tools $(if $(DQLITE_PINNED_ONLY),ask-cargo) $(if $(wildcard $(EXECUTABLE)),,ask-cargo)
	began=$$(date +@%s.%N); \
	$(STAGE) "build of the executable" cargo build --locked -p dqlite-cli -p dqlite-python $(SHARED_CRATES) --profile $(PROFILE) --bin dqlite; \
	grep '^warning: dqlite-.* pinned ' target/logs/build-of-the-executable.log || true; \
	install -D -m 755 $(BUILT)/dqlite $(EXECUTABLE); \
	VIRTUAL_ENV=$(CURDIR)/$(VENV) $(STAGE) "build of the Python module" $(BIN)/maturin develop --profile $(PROFILE) --locked $(SHARED_CRATES); \
	rm -f $(VENV)/.installed-*; \
	touch --date=$$began $@
