"""The wheel brings all that a node needs: no compiler, no apt, no network."""

import json
import re
import shutil
import subprocess
import zipfile
from pathlib import Path

import pytest
from installation import ROOT, Installation, check_linking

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


def test_portable_wheel_has_the_tag_of_glibc_2_17(wheel):
    assert "manylinux_2_17_x86_64" in wheel.name


def test_optimized_wheel_is_small(wheel):
    assert wheel.stat().st_size <= 16_000_000


def test_readme_example_runs(installed):
    installed.check_readme()


def test_cluster_survives_its_leader(installed):
    installed.check_failover()


@pytest.mark.parametrize("version", ["3.10", "3.12", "3.13", "3.14"])
def test_other_interpreters(wheel, version, tmp_path):
    installation = Installation(tmp_path, interpreter(version))
    installation.run("pip", "install", "--no-index", wheel)
    installation.check_failover()


def interpreter(version):
    """A Python of this machine, or else one from conda-forge."""
    downloaded = ROOT / f".suites/python-{version}"
    pythons = [*Path.home().glob(f".pyenv/versions/{version}.*/bin/python")]
    pythons += downloaded.glob("bin/python")
    # pyenv has a stand-in in PATH for each version, also for one that is not active.
    in_path = shutil.which(f"python{version}")
    if in_path and "shims" not in in_path:
        pythons.append(in_path)
    if pythons:
        return pythons[0]

    assert shutil.which("micromamba"), f"install Python {version}, or micromamba"
    create = ["micromamba", "create", "--yes", "--prefix", downloaded, "--channel", "conda-forge"]
    subprocess.run([*create, f"python={version}"], check=True)
    return downloaded / "bin/python"


def test_command_is_on_path(installed):
    version = installed.run("dqlite", "--version")
    assert version == installed.run("python", "-m", "dqlite", "--version")
    assert version.startswith("dqlite ")
    report = json.loads(installed.run("dqlite", "engine", "info", "--json"))
    assert Path(report["path"]) == (installed.package / "_bin/dqlite").resolve()


def test_portable_executable_is_complete_on_glibc_2_17(installed):
    executable = installed.package / "_bin/dqlite"
    check_linking(executable)
    versions = installed.run("readelf", "--version-info", executable)
    assert max(map(int, re.findall(r"GLIBC_2[.]([0-9]+)", versions))) <= 17
