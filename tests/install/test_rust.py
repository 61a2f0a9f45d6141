"""New crates that depend on `dqlite`, with the executable from `cargo install`."""

import shutil
import sys

import pytest
from installation import ALONE, FAILOVER, Installation, example

pytestmark = pytest.mark.timeout(1800)

MANIFEST = """
[package]
name = "{name}"
edition = "2024"

[dependencies]
dqlite = {{ {source} }}
tokio = {{ version = "1", features = ["macros", "rt-multi-thread"] }}
"""


@pytest.fixture(scope="module")
def developer(tmp_path_factory):
    return Installation(tmp_path_factory.mktemp("rust"))


@pytest.fixture(scope="module")
def rust(cargo, developer):
    return developer.with_rust(cargo)


def new_program(name, source, developer, rust, directory):
    """The README's example, built as a crate of its own."""
    (directory / "src").mkdir(parents=True)
    (directory / "Cargo.toml").write_text(MANIFEST.format(name=name, source=source))
    (directory / "src/main.rs").write_text(example("rust", "Node::builder("))
    manifest = directory / "Cargo.toml"
    developer.run("cargo", "build", "--release", "--manifest-path", manifest, **rust)
    # Outside of the target directory, where the search would find an executable.
    return shutil.copy2(f"{rust['CARGO_TARGET_DIR']}/release/{name}", directory)


def test_new_crates(rust, clone, developer, tmp_path):
    by_path = f'path = "{clone}/crates/dqlite"'
    program = new_program("by-path", by_path, developer, rust, tmp_path / "path")
    home = {"HOME": str(tmp_path), "PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
    refused = developer.try_run(*ALONE, program, **home)
    assert "cargo install" in refused.stderr

    source = clone / "crates/dqlite-cli"
    install = ["cargo", "install", "--locked", "--path", source, "--root", tmp_path]
    developer.run(*install, **rust)
    home["PATH"] = f"{tmp_path}/bin:{home['PATH']}"
    assert "hello Ada" in developer.run(*ALONE, program, **home)
    by_git = f'git = "file://{clone}"'
    program = new_program("by-git", by_git, developer, rust, tmp_path / "git")
    assert "hello Ada" in developer.run(*ALONE, program, **home)
    executable = {"DQLITE_EXECUTABLE": f"{tmp_path}/bin/dqlite"}
    assert developer.run(*ALONE, sys.executable, FAILOVER, **home, **executable) == "before after\n"


def test_crates_can_be_published(rust, clone, developer, tmp_path):
    """Packs each crate, and compiles it from its package, without a mirror of Debian."""
    manifest = ["--locked", "--manifest-path", clone / "Cargo.toml"]
    developer.run("cargo", "run", *manifest, "--bin", "pack-libraries", **rust)
    tools = [f"--exclude=dqlite-{name}" for name in ["python", "test-features", "testkit"]]
    package = ["cargo", "package", *manifest, "--allow-dirty", "--workspace", *tools]
    alone = {"DQLITE_DEBIAN_MIRROR": "file:///nowhere", "XDG_CACHE_HOME": str(tmp_path)}
    developer.run(*package, **alone, **rust)
