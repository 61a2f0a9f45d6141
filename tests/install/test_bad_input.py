"""Accidents of installations: each works, or the error names the cause and what to do."""

import shutil

import pytest
from installation import FAILOVER, mounted

pytestmark = pytest.mark.timeout(300)

START = "import dqlite, sys; dqlite.Node('127.0.0.1:9001', sys.argv[1]).start()"


def remounted(directory, option):
    """The mounts that give an option to a directory."""
    return f"mount --bind {directory} {directory} && mount -o remount,bind,{option} {directory}"


def test_read_only_installation(installed):
    read_only = remounted(installed.package.parent, "ro")
    assert installed.run(*mounted(read_only, "python", FAILOVER)) == "before after\n"


def test_full_disk(installed, tmp_path):
    disk = f"mount -t tmpfs -o size=64k none {tmp_path} && (cat /dev/zero > {tmp_path}/x || true)"
    refused = installed.try_run(*mounted(f"({disk}) 2>&-", "python", "-c", START, tmp_path / "n"))
    assert "NodeStartError" in refused.stderr
    assert "No space left" in refused.stderr


def test_noexec_installation(installed):
    noexec = remounted(installed.package, "noexec")
    refused = installed.try_run(*mounted(noexec, "python", "-c", "import dqlite; dqlite.connect"))
    assert f"{installed.package}/_native" in refused.stderr
    assert "mounted noexec: install dqlite on another one" in refused.stderr


def test_noexec_executable(installed, tmp_path):
    noexec = remounted(tmp_path, "noexec")
    executable = shutil.copy2(installed.package / "_bin/dqlite", tmp_path)
    start = mounted(noexec, "python", "-c", START, tmp_path / "n")
    refused = installed.try_run(*start, DQLITE_EXECUTABLE=str(executable))
    assert f"{executable}: not executable" in refused.stderr
    assert "noexec" in refused.stderr
