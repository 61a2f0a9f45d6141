"""Installing from sources: with pip from a git URL, with uv from the source distribution."""

import pytest
from installation import Installation

pytestmark = pytest.mark.timeout(1800)


def test_git_url(cargo, clone, tmp_path):
    installation = Installation(tmp_path)
    rust = f"{cargo['CARGO_HOME']}/bin:{installation.env['PATH']}"
    installation.run("pip", "install", f"git+file://{clone}", PATH=rust, **cargo)
    installation.check_failover()


def test_source_distribution_without_mirror(cargo, clone, tmp_path):
    installation = Installation(tmp_path)
    installation.run("pip", "install", "uv")
    rust = f"{cargo['CARGO_HOME']}/bin:{installation.env['PATH']}"
    installation.run("uv", "build", "--sdist", "--out-dir", tmp_path, clone, PATH=rust, **cargo)
    (source,) = tmp_path.glob("dqlite-*.tar.gz")
    install = ["uv", "pip", "install", "--python", installation.bin / "python", source]
    # The source distribution has the libraries: no mirror and no cache helps.
    alone = {"DQLITE_DEBIAN_MIRROR": "file:///nowhere", "XDG_CACHE_HOME": str(tmp_path / "empty")}
    installation.run(*install, PATH=rust, **alone, **cargo)
    installation.check_failover()
