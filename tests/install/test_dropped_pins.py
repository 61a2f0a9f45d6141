"""From a mirror that has dropped all pins, to a wheel and three running nodes.

The packages are Debian's. The newer ones are the same files under a later version.
"""

import subprocess
import sys
import zipfile
from contextlib import closing

import pytest
from installation import ALONE, ROOT, Installation
from signed_mirror import (
    ARCHITECTURE,
    WITHOUT_APT,
    Key,
    Mirror,
    Package,
    beside_mirrors,
    lock_file,
    write,
)

pytestmark = pytest.mark.timeout(1800)

LOCK_FILE = "crates/dqlite-build/packages.lock"
START_NODE = """
import logging, sys, dqlite
logging.basicConfig(stream=sys.stdout)
with dqlite.Node("127.0.0.1:9001", "warnings"):
    pass
"""


@pytest.fixture(scope="module")
def key(tmp_path_factory):
    with closing(Key(tmp_path_factory.mktemp("key"))) as key:
        yield key


@pytest.fixture(scope="module")
def developer(cargo, tmp_path_factory):
    developer = Installation(tmp_path_factory.mktemp("dropped"))
    developer.env |= developer.with_rust(cargo)
    subprocess.run(["git", "clone", "--quiet", ROOT, developer.home / "clone"], check=True)
    developer.run("cargo", "fetch", "--locked", "--manifest-path", "clone/Cargo.toml")
    developer.run("pip", "install", "maturin")
    # The variable CARGO_NET_OFFLINE would also keep the build away from the mirror.
    write(developer.home / ".cargo/config.toml", b"net.offline = true")
    return developer


@pytest.fixture(scope="module")
def pinned(developer):
    """The packages that a node links. A mirror with only these must be enough."""
    manifest = ["--locked", "--manifest-path", "clone/Cargo.toml"]
    developer.run("cargo", "run", *manifest, "--bin", "pack-libraries", "--", "debian")

    packages = []
    for name in ["libdqlite-dev", "libsqlite3-dev"]:
        (file,) = developer.home.glob(f"debian/{name}_*_{ARCHITECTURE}.deb")
        packages.append(Package(name, file.name.split("_")[1], file.read_bytes()))
    return packages


@pytest.mark.parametrize("has_snapshot", [True, False], ids=["snapshot", "newer"])
def test_wheel_is_built_and_its_nodes_run(developer, pinned, key, has_snapshot, tmp_path):
    mirror = Mirror(tmp_path, key)
    mirror.publish(*(package._replace(version=f"{package.version}+b9") for package in pinned))
    if has_snapshot:
        for package in pinned:
            write(mirror.archived_file_of(package), package.content)
    (developer.home / "clone" / LOCK_FILE).write_text(lock_file(pinned, key))

    build = ["pip", "wheel", "-v", "--no-build-isolation", "--no-deps", "-w", tmp_path, "./clone"]
    variables = {"DQLITE_DEBIAN_MIRROR": mirror.url, "XDG_CACHE_HOME": str(tmp_path)}
    developer.run(*beside_mirrors(WITHOUT_APT, *build), **variables)

    (wheel,) = tmp_path.glob("dqlite-*.whl")
    with zipfile.ZipFile(wheel) as archive:
        components = archive.read("dqlite/_bin/libraries.cdx.json").decode()
    assert components.count('+b9"') == (0 if has_snapshot else 2)

    user = Installation(tmp_path, sys.executable)
    user.run("pip", "install", "--no-index", wheel)
    user.check_failover()
    log = user.run(*ALONE, "python", "-c", START_NODE)
    assert log.count("not the pinned package") == (0 if has_snapshot else 1), log
    assert "libsqlite3" not in log
