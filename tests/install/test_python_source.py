"""Installing from sources: with pip from a git URL, with uv from the source distribution."""

import pytest
from installation import Installation

pytestmark = pytest.mark.timeout(1800)


def test_git_url(cargo, clone, tmp_path):
    installation = Installation(tmp_path)
    rust = installation.with_rust(cargo)
    installation.run("pip", "install", f"git+file://{clone}", **rust)
    installation.check_readme()
    installation.check_failover()


def test_source_distribution_without_mirror(cargo, clone, tmp_path):
    installation = Installation(tmp_path)
    installation.run("pip", "install", "uv")
    rust = installation.with_rust(cargo)
    installation.run("uv", "build", "--sdist", "--out-dir", tmp_path, clone, **rust)
    (source,) = tmp_path.glob("dqlite-*.tar.gz")
    install = ["uv", "pip", "install", "--python", installation.bin / "python", source]
    # The source distribution has the libraries: no mirror and no cache helps.
    alone = {"DQLITE_DEBIAN_MIRROR": "file:///nowhere", "XDG_CACHE_HOME": str(tmp_path / "empty")}
    installation.run(*install, **alone, **rust)
    installation.check_readme()
    installation.check_failover()
