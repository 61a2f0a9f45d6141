"""A build from git on other distributions needs one setting, which the error names.

Debian plays them: a mount namespace gives its apt the sources of Ubuntu, or hides it.
"""

import shutil
import subprocess

import pytest
from installation import ROOT, Installation, mounted

pytestmark = pytest.mark.timeout(600)

MOUNTS = {
    "ubuntu": "mount -t tmpfs none /etc/apt && "
    "echo 'deb http://127.0.0.1/ubuntu noble main' >/etc/apt/sources.list",
    "without-apt": "mount -t tmpfs none /usr/lib/apt && mount --bind /dev/null /usr/bin/apt-get",
}
MANIFEST = ["--locked", "--manifest-path", "clone/Cargo.toml"]


@pytest.fixture(scope="module")
def developer(cargo, tmp_path_factory):
    """Has a clone and a target directory alone, because other tests pack Debian's libraries."""
    developer = Installation(tmp_path_factory.mktemp("distributions"))
    developer.env |= developer.with_rust(cargo) | {"CARGO_TARGET_DIR": "target"}
    subprocess.run(["git", "clone", "--quiet", ROOT, developer.home / "clone"], check=True)
    developer.run("cargo", "fetch", *MANIFEST)
    return developer


@pytest.fixture(scope="module")
def mirror(developer):
    """A directory that has the locked packages where a mirror of Debian has them."""
    developer.run("cargo", "run", *MANIFEST, "-p", "dqlite-build")
    crate, top = developer.home / "clone/crates/dqlite-build", developer.home / "debian"
    for line in (crate / "packages.lock").read_text().splitlines():
        if not line.startswith("#"):
            name, version, architecture, place, _ = line.split()
            (top / place).mkdir(parents=True, exist_ok=True)
            for file in crate.glob(f"packages/{name}_{version}_{architecture}.deb"):
                shutil.move(file, top / place)
    return top.as_uri()


@pytest.mark.parametrize("system", MOUNTS)
def test_error_names_the_one_setting(system, developer, mirror, tmp_path):
    crate = [*MANIFEST, "--offline", "-p", "dqlite-raft-sys"]
    developer.run("cargo", "clean", *crate)
    build = mounted(MOUNTS[system], "cargo", "build", *crate)

    refused = developer.try_run(*build, XDG_CACHE_HOME=str(tmp_path))
    assert refused.returncode != 0
    assert "no mirror of Debian in apt's configuration" in refused.stderr
    assert "Set DQLITE_DEBIAN_MIRROR" in refused.stderr

    developer.run(*build, XDG_CACHE_HOME=str(tmp_path), DQLITE_DEBIAN_MIRROR=mirror)
    assert list(tmp_path.glob("dqlite/packages/libdqlite-dev_*.deb"))
