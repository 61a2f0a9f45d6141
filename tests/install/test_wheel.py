"""The wheel brings all that a node needs: no compiler, no apt, no network."""

import json
import re
import shutil
import zipfile
from pathlib import Path

import pytest
from installation import Installation, check_linking

pytestmark = pytest.mark.timeout(300)


def test_wheel_contents(wheel):
    with zipfile.ZipFile(wheel) as archive:
        modes = {entry.filename: entry.external_attr >> 16 & 0o777 for entry in archive.infolist()}
        bill = json.loads(archive.read("dqlite/_bin/libraries.cdx.json"))
    assert modes["dqlite/_bin/dqlite"] == 0o755
    assert "dqlite/_bin/THIRD-PARTY.txt" in modes
    licences = {Path(name).stem for name in modes if ".dist-info/licenses/" in name}
    assert {"NOTICE", "libdqlite", "LGPL-3.0", "GPL-3.0", "sqlite"} <= licences
    packages = {one["name"] for one in bill["components"]}
    assert packages == {"libdqlite-dev", "libsqlite3-dev"}
    assert "manylinux_2_17_x86_64" in wheel.name


def test_optimized_wheel_is_small(wheel):
    assert wheel.stat().st_size <= 16_000_000


def test_readme_example_runs(installed):
    installed.check_readme()


def test_cluster_survives_its_leader(installed):
    installed.check_failover()


@pytest.mark.parametrize("version", ["3.10", "3.12", "3.13", "3.14"])
def test_other_interpreters(wheel, version, tmp_path):
    pythons = [*Path.home().glob(f".pyenv/versions/{version}.*/bin/python"), *which(version)]
    if not pythons:
        pytest.skip(f"Python {version} is not on this machine")
    installation = Installation(tmp_path, pythons[0])
    installation.run("pip", "install", "--no-index", wheel)
    installation.check_failover()


def which(version):
    """The interpreter in PATH, unless it is pyenv's stand-in for one."""
    found = shutil.which(f"python{version}")
    return [found] if found and "shims" not in found else []


def test_command_is_on_path(installed):
    version = installed.run("dqlite", "--version")
    assert version == installed.run("python", "-m", "dqlite", "--version")
    assert version.startswith("dqlite ")
    report = json.loads(installed.run("dqlite", "engine", "info", "--json"))
    assert Path(report["path"]) == (installed.package / "_bin/dqlite").resolve()


def test_executable_is_complete_on_glibc_2_17(installed):
    executable = installed.package / "_bin/dqlite"
    check_linking(executable)
    versions = installed.run("readelf", "--version-info", executable)
    assert max(map(int, re.findall(r"GLIBC_2[.]([0-9]+)", versions))) <= 17
