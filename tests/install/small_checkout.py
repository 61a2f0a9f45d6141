"""A checkout that builds in seconds: the real build code, around an executable of a few lines.

Each command runs in a network namespace that has nothing but the mirrors of the test.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from installation import ROOT
from signed_mirror import Key, Package, beside_mirrors, lock_file, write

WORKSPACE = """
[workspace]
resolver = "3"
members = ["crates/*"]

[workspace.package]
version = "0.0.0"
edition = "2024"
rust-version = "1.100"
keywords = []
categories = []
readme = "README.md"

[workspace.dependencies]
hmac-sha256 = { version = "1.1", default-features = false }
tempfile = "3"

[workspace.lints]

[profile.release]
opt-level = 0

[profile.portable]
inherits = "release"
"""
CRATE = """
[package]
name = "{name}"
version.workspace = true
edition.workspace = true
"""
EXECUTABLE_CRATE = """
[[bin]]
name = "dqlite"
path = "main.rs"

[build-dependencies]
dqlite-build.path = "../dqlite-build"
"""
MODULE_CRATE = """
[features]
beside-executable = []
"""
# The tests share a target directory. The variable CASE makes each begin with a run of this script.
BUILD_SCRIPT = """
fn main() {
    println!("cargo::rerun-if-env-changed=CASE");
    for library in dqlite_build::Library::OF_A_NODE {
        dqlite_build::link(library);
    }
}
"""
MAIN = """
use std::ffi::{CStr, c_char};

unsafe extern "C" {
    fn dqlite_version() -> *const c_char;
    fn sqlite3_version() -> *const c_char;
}

fn main() {
    for version in unsafe { [dqlite_version(), sqlite3_version()] } {
        println!("{}", unsafe { CStr::from_ptr(version) }.to_str().unwrap());
    }
    for notice in [env!("DQLITE_UNPINNED_DQLITE"), env!("DQLITE_UNPINNED_SQLITE3")] {
        if !notice.is_empty() {
            println!("{notice}");
        }
    }
}
"""
PROJECT = """
[build-system]
requires = []
build-backend = "build_backend"
backend-path = ["tools"]

[project]
name = "dqlite"
version = "0.0.0"

[tool.maturin]
manifest-path = "crates/dqlite-python/Cargo.toml"
bindings = "bin"
module-name = "dqlite"
python-source = "python"
"""


class Checkout:
    """Its executable prints the versions of both libraries, and the notices of unpinned ones."""

    def __init__(self, folder: Path, pinned: list[Package], trusted: Key) -> None:
        self.folder = folder
        self.executable = folder / "target/release/dqlite"
        self.bin = folder / "python/dqlite/_bin"
        self.lock_file = folder / "crates/dqlite-build/packages.lock"
        self.variables: dict[str, str] = {}
        self.mounts = "true"

        not_copied = shutil.ignore_patterns("packages", "tests")
        crate = "crates/dqlite-build"
        shutil.copytree(ROOT / crate, folder / crate, ignore=not_copied)
        licences = "crates/dqlite-cli/licenses/crates.txt"
        for file in ["Cargo.lock", licences, "tools/build_backend.py", "tools/link-portable"]:
            write(folder / file, (ROOT / file).read_bytes())

        project = (ROOT / "pyproject.toml").read_text()
        (included,) = re.findall(r"^include = \[$.*?^]$", project, re.MULTILINE | re.DOTALL)
        files = {
            # The variable CARGO_NET_OFFLINE would also keep the build away from the mirrors.
            ".cargo/config.toml": "net.offline = true",
            "Cargo.toml": WORKSPACE,
            "crates/dqlite-build/packages.lock": lock_file(pinned, trusted),
            "crates/dqlite-cli/Cargo.toml": CRATE.format(name="dqlite-cli") + EXECUTABLE_CRATE,
            "crates/dqlite-cli/build.rs": BUILD_SCRIPT,
            "crates/dqlite-cli/main.rs": MAIN,
            "crates/dqlite-python/Cargo.toml": CRATE.format(name="dqlite-python") + MODULE_CRATE,
            "crates/dqlite-python/src/main.rs": "fn main() {}",
            "pyproject.toml": PROJECT + included,
            "python/dqlite/__init__.py": "",
        }
        for file, text in files.items():
            write(folder / file, text.encode())

        # Removes the crates from the lock file that this workspace does not use.
        updated = self.run("cargo", "update", "--workspace")
        assert updated.returncode == 0, updated.stdout

    def build(self, **variables: str) -> subprocess.CompletedProcess[str]:
        return self.run("cargo", "build", "--release", "-p", "dqlite-cli", **variables)

    def call_backend(
        self, hook: str, settings: dict[str, str] | None = None, **variables: str
    ) -> subprocess.CompletedProcess[str]:
        """Call a hook of PEP 517, as pip, uv and build do."""
        program = f"import build_backend; build_backend.{hook}('dist', {settings})"
        return self.run(sys.executable, "-c", program, PYTHONPATH="tools", **variables)

    def run(self, *command: str | Path, **variables: str) -> subprocess.CompletedProcess[str]:
        inherited = {"CARGO_HOME", "HOME", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN"}
        environment = {name: os.environ[name] for name in inherited & os.environ.keys()}
        environment["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}:/usr/sbin"
        return subprocess.run(
            beside_mirrors(self.mounts, *command),
            cwd=self.folder,
            env=environment | self.variables | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
