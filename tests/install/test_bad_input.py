"""Accidents of installations: each works, or the error names the cause and what to do."""

import shutil
import signal
import subprocess
import time

import pytest
from installation import ALONE, FAILOVER

pytestmark = pytest.mark.timeout(300)

START = "import dqlite, sys; dqlite.Node('127.0.0.1:9001', sys.argv[1]).start()"


@pytest.fixture
def engine(installed, tmp_path):
    """A copy of the wheel's engine."""
    return shutil.copytree(installed.package / "_bin/engine", tmp_path / "engine")


def mounted(mounts, *command):
    """The command with a loopback network and with mounts that nothing else sees."""
    script = f'ip link set lo up && {mounts} && exec "$@"'
    return ["unshare", "-rnm", "sh", "-ec", script, "sh", *command]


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


def test_engine_lacks_a_file(installed, engine):
    (engine / "libuv.so.1").unlink()
    refused = installed.try_run(
        *ALONE, "python", "-c", START, engine.parent / "n", DQLITE_ENGINE=str(engine)
    )
    assert f"{engine}/libuv.so.1: No such file" in refused.stderr
    assert f"dqlite engine install {engine}" in refused.stderr


def test_engine_lacks_its_run_bit(installed, engine):
    loader = next(engine.glob("ld-linux*"))
    loader.chmod(0o644)
    refused = installed.try_run("dqlite", "engine", "info", DQLITE_ENGINE=str(engine))
    assert f"{loader}: Permission denied" in refused.stderr
    assert "chmod +x" in refused.stderr


def test_noexec_installation(installed):
    noexec = remounted(installed.package, "noexec")
    refused = installed.try_run(*mounted(noexec, "python", "-c", "import dqlite; dqlite.connect"))
    assert f"{installed.package}/_native" in refused.stderr
    assert "mounted noexec: install dqlite on another one" in refused.stderr


def test_noexec_engine_and_executable(installed, engine):
    directory = engine.parent
    noexec = remounted(directory, "noexec")
    command = mounted(noexec, "dqlite", "engine", "info")
    refused = installed.try_run(*command, DQLITE_ENGINE=str(engine))
    assert "noexec" in refused.stderr
    executable = shutil.copy2(installed.package / "_bin/dqlite", directory)
    start = mounted(noexec, "python", "-c", START, directory / "n")
    refused = installed.try_run(*start, DQLITE_EXECUTABLE=str(executable))
    assert f"{executable}: not executable" in refused.stderr
    assert "noexec" in refused.stderr


def test_interrupted_install_is_repaired(installed, tmp_path):
    target = tmp_path / "cache/engine"
    command = [installed.bin / "dqlite", "engine", "install", target]
    first = subprocess.Popen(command, env=installed.env, stderr=subprocess.DEVNULL)
    while not list(target.parent.glob(".engine.work-*")):
        assert first.poll() is None, "the installation ended before it could be interrupted"
        time.sleep(0.01)
    first.send_signal(signal.SIGKILL)
    first.wait()
    assert not target.exists()
    installed.run(*command)
    assert sorted(path.name for path in target.parent.iterdir()) == [".engine.lock", "engine"]
    (target / "libuv.so.1").write_text("damaged")
    installed.run(*command, "--from", installed.package / "_bin/engine")
    installed.run("dqlite", "engine", "info", DQLITE_ENGINE=str(target))


def test_two_installs_at_once(installed, tmp_path):
    source = installed.package / "_bin/engine"
    command = ["dqlite", "engine", "install", tmp_path / "engine", "--from", source]
    words = [installed.bin / command[0], *command[1:]]
    both = [subprocess.Popen(words, env=installed.env) for _ in range(2)]
    assert [one.wait() for one in both] == [0, 0]
    installed.run("dqlite", "engine", "info", DQLITE_ENGINE=str(tmp_path / "engine"))


def test_foreign_directory_is_kept(installed, tmp_path):
    (tmp_path / "thesis.txt").write_text("")
    refused = installed.try_run("dqlite", "engine", "install", tmp_path)
    assert "not empty and not an engine bundle" in refused.stderr
    assert (tmp_path / "thesis.txt").exists()
