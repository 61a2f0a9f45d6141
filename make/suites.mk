## Test suites

.PHONY: test-one
test-one: ## the Rust tests whose names contain NAME, with their output
	cargo nextest run --locked --cargo-profile $(PROFILE) --run-ignored all --no-capture $(NAME)

.PHONY: test-all
test-all: ## the tests and checks of the product, as root, in stages; a second run resumes
	exec tools/test-all product

# Cargo locks target/debug, so the commands that need it run in sequence.
.PHONY: cargo-checks
cargo-checks:
	nice -n 19 $(MAKE) verify-rust verify-sqlx verify-api
	$(MAKE) simulate-cluster

# Each suite keeps at most one CPU busy, so two run at once. The long ones begin first.
.PHONY: main-suites
main-suites:
	$(MAKE) --jobs=2 --assume-old=debug-wheel test-django test-sqlalchemy test-debug-wheel test-s3-mock test-hrana test-sqlite3

.PHONY: test-slow
test-slow: test-tools build-tests build $(EMBEDDED) ## the slow tier of the tests of Rust and Python
	tools/run-tests --slow

.PHONY: test-row-locks
RUNS ?= 10000
test-row-locks: build test-tools ## random transactions with row locks beside PostgreSQL; RUNS= for their number, SEED= for the first seed
	DQLITE_ROW_LOCK_RUNS=$(RUNS) DQLITE_ROW_LOCK_SEED=$(SEED) $(STAGE) "row locks beside PostgreSQL" \
	  $(BIN)/pytest --numprocesses 4 -rP python/tests/row_locks/test_beside_postgresql.py -k random

.PHONY: test-replays
test-replays: RUNS = 300
test-replays: build test-tools ## random transactions that replay before each statement, beside SQLite; RUNS= and SEED= as above
	DQLITE_REPLAY_RUNS=$(RUNS) DQLITE_ROW_LOCK_SEED=$(SEED) $(STAGE) "replays beside SQLite" \
	  $(BIN)/pytest -rP python/tests/row_locks/test_beside_sqlite.py

.PHONY: test-released
test-released: test-tools debug-wheel ## the released commit's tests of its manual and of the drop-in packages, against a wheel of today
	$(STAGE) "tests of $(RELEASED)" $(BIN)/python tools/test-released $(RELEASED) $(DEBUG_DIST)/*.whl

.PHONY: test-sqlx
test-sqlx: $(EMBEDDED) test-tools build ## the sqlx driver beside sqlx's own SQLite driver, and a service that embeds its node
	$(STAGE) "build of the sqlx tests" tests/sqlx/cargo build --bins --examples --test integration
	$(STAGE) "sqlx tests" tests/sqlx/cargo test --test integration
	$(STAGE) "scenarios of sqlx" tests/sqlx/scenarios

.PHONY: verify-sqlx
verify-sqlx: $(EMBEDDED) lint-tools
	$(STAGE) "clippy of the sqlx tests" tests/sqlx/cargo build --all-targets

$(EMBEDDED): $(INSTALLED)
	mkdir -p $(@D)
	strip -o $@ $(EXECUTABLE)

.PHONY: test-s3-mock
test-s3-mock: build test-tools ## continuous backup to a mock with the rules of real buckets and roles
	$(STAGE) "S3 mock" tools/loopback-only $(BIN)/pytest --numprocesses 2 tests/s3/test_mock_bucket.py

.PHONY: test-s3
WEED ?= $(SUITES)/seaweedfs/bin/weed
test-s3: build test-tools $(WEED) ## continuous backup to a real S3 server, with outages and slow answers
	WEED=$(abspath $(WEED)) $(STAGE) "S3 tests" tools/loopback-only $(BIN)/pytest tests/s3/test_s3.py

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
	cargo nextest run --locked --status-level pass -E 'test(/^versions::mixed_clusters::mixed::/)'

.PHONY: test-upgrade
test-upgrade: build-tests $(DQLITE_RELEASED_EXECUTABLE) ## upgrades clusters of the released commit one node at a time, under writes
	cargo nextest run --locked --status-level pass --run-ignored all -E 'test(/^versions::.*::upgrade::/)'

$(DQLITE_RELEASED_EXECUTABLE):
	$(MAKE) $(RELEASED_PACKAGE)
	install -D -m 755 $(RELEASED_PACKAGE)/_bin/dqlite $@

$(RELEASED_PACKAGE): | $(BIN)/.tools
	source=$$(mktemp -d); trap 'rm -rf "$$source"' EXIT; \
	git archive $(RELEASED) | tar -x -C "$$source"; \
	PATH=$(CURDIR)/$(BIN):$$PATH $(STAGE) "build of $(RELEASED)" $(BIN)/pip install --no-build-isolation --no-deps \
	  --config-settings profile=dev --target $(@D) "$$source"

.PHONY: test-sqlalchemy
test-sqlalchemy: build $(SUITES)/sqlalchemy-2.0 $(SUITES)/sqlalchemy-2.1 ## SQLAlchemy's dialect suite, 2.0 and 2.1, each with two of the four drivers; ALL=1 with all
	$(call sqlalchemy_suite,2.0,sqlite-aio$(comma)dqlite)
	$(call sqlalchemy_suite,2.1,sqlite$(comma)dqlite-aio)

comma := ,
sqlalchemy_suite = PYTHONPATH=$(SUITES)/sqlalchemy-$1:python $(STAGE) "SQLAlchemy $1" \
  tools/loopback-only $(BIN)/python tests/suites/sqlalchemy/run.py $(if $(ALL),,--variants $2)

.PHONY: test-django
DJANGO ?= 6.1
test-django: build $(SUITES)/django-$(DJANGO) ## Django's own tests on the backend dqlite.django; DJANGO=5.2 or 6.0 for older versions
	PYTHONPATH=$(CURDIR)/python $(STAGE) "Django $(DJANGO)" tools/loopback-only \
	  $(SUITES)/django-$(DJANGO)/bin/python tests/suites/django/run.py $(SUITES)/django-$(DJANGO)/source

.PHONY: test-sqlite3
test-sqlite3: build $(SUITES)/sqlite3 ## CPython's own tests of sqlite3, on connections to a node
	$(STAGE) "CPython's sqlite3" tools/loopback-only $(BIN)/python tests/suites/sqlite3/run.py $(SUITES)/sqlite3

.PHONY: test-applications
test-applications: build $(SUITES)/applications/.installed ## libraries for sqlite3, which write while their leaders are killed
	PYTHONPATH=$(CURDIR)/python $(STAGE) applications tools/loopback-only \
	  $(SUITES)/applications/bin/pytest -p no:cacheprovider tests/suites/applications

.PHONY: test-hrana
HRANA := $(SUITES)/hrana$(if $(ALL),-all)
test-hrana: build $(HRANA)/.installed ## @libsql/client and Drizzle on SQL over HTTP, behind a balancer; ALL=1 with all clients
	HRANA_PACKAGES=$(HRANA) PYTHONPATH=$(HRANA)/python $(STAGE) "clients of SQL over HTTP" tools/loopback-only \
	  $(BIN)/pytest -p no:cacheprovider $(if $(ALL),,-m "not full") tests/suites/hrana

$(HRANA)/.installed: $(addprefix tests/suites/hrana/,package.json package-lock.json requirements.txt) | $(BIN)/.test-tools
	command -v npm >/dev/null || { echo "install Node.js 26" >&2; exit 1; }
	rm -rf $(@D)
	install -D -m 644 -t $(@D) $^
	$(STAGE) "download of the JavaScript clients" npm ci --prefix $(@D) --ignore-scripts --no-audit --no-fund $(if $(ALL),,--omit=dev)
	$(if $(ALL),$(STAGE) "download of the Python clients" $(BIN)/pip install --target $(@D)/python --requirement $(@D)/requirements.txt)
	touch $@

# pandas needs a newer SQLAlchemy.
.PHONY: test-lowest
test-lowest: build $(SUITES)/lowest/.installed ## our tests of SQLAlchemy and Django, on the lowest versions that the extras allow
	PYTHONPATH=$(SUITES)/lowest $(STAGE) "lowest versions" $(BIN)/pytest -k "not pandas" \
	  -m "not slow and not cluster" python/tests/sqlalchemy python/tests/django/test_backend.py

$(SUITES)/lowest/.installed: pyproject.toml | $(BIN)/.test-tools
	rm -rf $(@D)
	$(STAGE) "download of the lowest versions" $(BIN)/pip install --no-deps --target $(@D) \
	  $$(sed -nE '/^\[project.optional-dependencies/,/^$$/s/.*"(.+)>=([0-9.]+).*/\1==\2/p' $<)
	touch $@

$(SUITES)/sqlalchemy-%: | $(BIN)/.test-tools
	$(STAGE) "download of SQLAlchemy $*" $(BIN)/pip install --target $@ "sqlalchemy[asyncio]~=$*.0"

$(SUITES)/sqlite3:
	$(STAGE) "download of CPython's tests" tests/suites/sqlite3/install $@

$(SUITES)/applications/.installed: tests/suites/applications/requirements.txt
	tools/create-venv $(PYTHON) $(@D)
	$(STAGE) "download of the applications" $(@D)/bin/pip install --requirement $<
	touch $@

$(SUITES)/django-%:
	$(STAGE) "download of Django $*" tests/suites/django/install "$(NEW_PYTHON)" $* $@
