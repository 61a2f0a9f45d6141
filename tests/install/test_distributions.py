"""A build from git needs no setting on Ubuntu, and one on distributions without apt.

Debian plays them: a mount namespace gives its apt the sources of Ubuntu, or hides it.
"""

import shutil
import subprocess
from hashlib import sha256

import pytest
from installation import ROOT, Installation, mounted
from signed_mirror import WITHOUT_APT

pytestmark = pytest.mark.timeout(600)

HIDE = "for it in {} /usr/share/python-apt; do test ! -d $it || mount -t tmpfs none $it; done"
UBUNTU = (
    HIDE.format("/etc/apt /var/lib/apt/lists /var/lib/dpkg /var/cache/apt")
    + """
echo 'deb [trusted=yes] {archive} noble main' >/etc/apt/sources.list
apt-get update -qq -oAPT::Sandbox::User=root -oDir::State::status=/dev/null
echo 'deb {archive}/vendor stable main' >>/etc/apt/sources.list"""
)
CONTROL = "Package: python-apt-common\nVersion: 1\nArchitecture: all\n"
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
    developer.run("cargo", "run", *MANIFEST, "--bin", "pack-libraries")
    crate, top = developer.home / "clone/crates/dqlite-build", developer.home / "debian"
    for line in (crate / "packages.lock").read_text().splitlines():
        if line.startswith("lib"):
            name, version, architecture, place, _ = line.split()
            (top / place).mkdir(parents=True, exist_ok=True)
            for file in crate.glob(f"packages/{name}_{version}_{architecture}.deb"):
                shutil.move(file, top / place)
    return top.as_uri()


@pytest.fixture
def crate(developer):
    """The arguments that choose a crate which links a library, and is not built yet."""
    arguments = [*MANIFEST, "--offline", "-p", "dqlite-raft-sys"]
    developer.run("cargo", "clean", *arguments)
    return arguments


@pytest.fixture(params=["Debian.info", "debian.info"])
def ubuntu_archive(request, mirror, tmp_path):
    """An archive with the package that names a mirror of Debian. Version 3 renamed the file."""
    top, files = tmp_path / "ubuntu", tmp_path / "files"
    write(files / "DEBIAN/control", CONTROL)
    write(
        files / "usr/share/python-apt/templates" / request.param,
        f"Suite: sid\nBaseURI: {mirror}/\n",
    )
    top.mkdir()
    subprocess.run(["dpkg-deb", "--build", files, top / "one.deb"], check=True)
    content = (top / "one.deb").read_bytes()
    fields = f"Filename: one.deb\nSize: {len(content)}\nSHA256: {sha256(content).hexdigest()}\n"
    architecture = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
    write(top / f"dists/noble/main/binary-{architecture}/Packages", CONTROL + fields)
    return top.as_uri()


def write(path, text):
    path.parent.mkdir(parents=True)
    path.write_text(text)


def test_ubuntu_needs_no_setting(developer, crate, ubuntu_archive, tmp_path):
    build = mounted(UBUNTU.format(archive=ubuntu_archive), "cargo", "build", *crate)
    developer.run(*build, XDG_CACHE_HOME=str(tmp_path))
    assert list(tmp_path.glob("dqlite/packages/libdqlite-dev_*.deb"))


def test_error_without_apt_names_the_one_setting(developer, crate, mirror, tmp_path):
    build = mounted(WITHOUT_APT, "cargo", "build", *crate)

    refused = developer.try_run(*build, XDG_CACHE_HOME=str(tmp_path))
    assert refused.returncode != 0
    assert "knows no default mirror of Debian" in refused.stderr
    assert "Set DQLITE_DEBIAN_MIRROR" in refused.stderr

    developer.run(*build, XDG_CACHE_HOME=str(tmp_path), DQLITE_DEBIAN_MIRROR=mirror)
    assert list(tmp_path.glob("dqlite/packages/libdqlite-dev_*.deb"))
