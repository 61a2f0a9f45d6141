## Releases and platforms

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

# With the crates of `make build`, so it takes seconds. It runs only on systems like this one.
.PHONY: debug-wheel
debug-wheel: build
	rm -rf $(DEBUG_DIST)
	PATH=$(CURDIR)/$(BIN):$$PATH $(STAGE) "debug wheel" $(BIN)/pip wheel --no-build-isolation --no-deps \
	  --wheel-dir $(DEBUG_DIST) --config-settings profile=dev .

.PHONY: crates
crates: ## the packaged crates with Debian's libraries inside, in target/package
	$(STAGE) "Debian's libraries" cargo run --locked -p dqlite-build --bin pack-libraries
	$(STAGE) crates cargo package --locked --allow-dirty --workspace $(addprefix --exclude dqlite-,python test-features testkit) \
	  $(if $(filter-out release,$(WHEEL_PROFILE)),--no-verify)

.PHONY: dist
DIST_TARGETS ?= $(foreach libc,gnu musl,x86_64-unknown-linux-$(libc) aarch64-unknown-linux-$(libc))
dist: export DQLITE_PINNED_ONLY = 1
dist: crates docs ## a release for Linux in dist/release: wheels, crates, executables, images, manual, pinned packages; WHEEL_PROFILE=dev and DIST_TARGETS= to try it
	$(STAGE) "Debian packages of images" $(APT_INSTALL) ca-certificates libc6-amd64-cross libc6-arm64-cross tzdata
	PATH=$(CURDIR)/$(BIN):$$PATH PYTHONPATH=tools $(STAGE) "source distribution" \
	  $(BIN)/python -c 'import build_backend; build_backend.build_sdist("dist")'
	for target in $(DIST_TARGETS); do $(MAKE) wheel TARGET=$$target; done
	$(STAGE) --show "files of the release" tools/pack-release $(WHEEL_PROFILE) $(DIST_TARGETS)

.PHONY: image
image: ## the container image for this machine: dist/dqlite-image.tar
	$(MAKE) build PROFILE=release
	mkdir -p dist
	strip -o target/release/dqlite-stripped target/release/dqlite
	tools/build-image target/release/dqlite-stripped dist/dqlite-image.tar

.PHONY: move-pins check-pins
move-pins: ## pins the versions of Debian's libraries that the mirror has today, and runs the tests of raft and the store
	$(STAGE) --show pins cargo run --quiet --locked -p dqlite-build --bin move-pins
	DQLITE_PINNED_ONLY=1 $(MAKE) build-tests
	DQLITE_PINNED_ONLY=1 $(STAGE) "tests of raft and the store" cargo nextest run --locked \
	  --filterset 'package(/^dqlite-(build|raft|raft-sys|store)$$/) | test(/^versions::mixed_clusters::mixed::/)'

check-pins: ## fails if the mirror has newer versions than the pinned ones
	$(STAGE) --show pins cargo run --quiet --locked -p dqlite-build --bin move-pins -- --check

.PHONY: test-packages
test-packages: ## the wheels, all ways to install, and the other platforms, as root, in stages; needs MUSL_ROOT=
	exec tools/test-all packages

.PHONY: test-wheel
test-wheel: build test-tools wheel ## installs the wheel in new environments; builds against a mirror that has dropped a pinned package
	$(STAGE) "wheel tests" $(BIN)/pytest $(WHEEL_TESTS) $(if $(filter-out release,$(WHEEL_PROFILE)),-k 'not optimized')

WHEEL_TESTS := tests/install/test_{wheel,bad_input,unpinned,publishing,shared_crates,stages}.py

.PHONY: test-debug-wheel
test-debug-wheel: test-tools debug-wheel
	DQLITE_DIST=$(DEBUG_DIST) $(STAGE) "wheel tests" $(BIN)/pytest $(WHEEL_TESTS) -k 'not optimized and not portable'

.PHONY: test-install
test-install: build test-tools ## installs in new environments from a git URL, the source distribution and the Rust crate
	$(STAGE) "installation tests" $(BIN)/pytest tests/install/test_$(or $(NAME),{distributions,dropped_pins,python_source,rust}).py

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
$(STAGE) "tests on $1" tests/ports/run $1 $2 tests/ports python/tests/versions/test_stored_data.py
endef

.PHONY: verify-platforms
# A Rust with the standard libraries for macOS and Windows.
DESKTOP_RUST ?= $(SUITES)/desktop-rust
verify-platforms: | $(DESKTOP_RUST)/bin/cargo ## the client, the shell and the Python module compile for macOS and Windows
	PATH=$(DESKTOP_RUST)/bin:$$PATH $(STAGE) "macOS and Windows" tools/check-platforms --target-dir target/desktop

$(SUITES)/desktop-rust/bin/cargo:
	command -v micromamba >/dev/null || { echo "install micromamba, or name a Rust that has the targets \
	aarch64-apple-darwin and x86_64-pc-windows-msvc with DESKTOP_RUST=DIRECTORY" >&2; exit 1; }
	$(STAGE) "download of Rust" micromamba create -y -p $(SUITES)/desktop-rust -c conda-forge --no-deps \
	  {rust,rust-src,rust-std-{$$(rustc --print host-tuple),aarch64-apple-darwin,x86_64-pc-windows-msvc}}=1.100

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
