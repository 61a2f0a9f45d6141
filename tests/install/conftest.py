"""The wheel, installed once for each module of tests, and what builds need."""

import os
import subprocess
from pathlib import Path

import pytest
from installation import ROOT, Installation


@pytest.fixture(scope="session")
def wheel():
    (found,) = (ROOT / os.environ.get("DQLITE_DIST", "dist")).glob("dqlite-*.whl")
    return found


@pytest.fixture(scope="module")
def installed(wheel, tmp_path_factory):
    installation = Installation(tmp_path_factory.mktemp("wheel"))
    installation.run("pip", "install", "--no-index", wheel)
    return installation


@pytest.fixture(scope="session")
def clone(tmp_path_factory):
    """A clone of the last commit."""
    directory = tmp_path_factory.mktemp("git") / "clone"
    subprocess.run(["git", "clone", "--quiet", ROOT, directory], check=True)
    return directory


@pytest.fixture(scope="session")
def cargo():
    """The variables that builds need. All builds share their crates, which are not optimized:
    `make wheel` does that.
    """
    home = Path.home()
    return {
        "CARGO_HOME": os.environ.get("CARGO_HOME", str(home / ".cargo")),
        "RUSTUP_HOME": os.environ.get("RUSTUP_HOME", str(home / ".rustup")),
        "CARGO_TARGET_DIR": str(ROOT / "target/install"),
        "CARGO_PROFILE_DEV_DEBUG": "false",
        "CARGO_PROFILE_RELEASE_CODEGEN_UNITS": "16",
        "CARGO_PROFILE_RELEASE_LTO": "off",
        "CARGO_PROFILE_RELEASE_OPT_LEVEL": "0",
        # For the crates that have a level of their own in Cargo.toml.
        "CARGO_BUILD_RUSTFLAGS": "-C opt-level=0",
    }
