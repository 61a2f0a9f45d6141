"""The wheel in minimal systems of Debian, old and new, without compiler, apt sources or network.

Debian 11 has glibc 2.31 and a Python that is older than the oldest one supported, so there the
executable runs without Python.
"""

import os
import re
import shutil
import subprocess
import zipfile
from pathlib import Path

import pytest

pytestmark = pytest.mark.timeout(1800)

ROOT = Path(__file__).resolve().parents[2]
SYSTEMS = ROOT / ".systems"
FAILOVER = ROOT / "tests/install/failover.py"
OLD_KERNEL = ROOT / "tests/systems/old_kernel.py"
KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"


def mirror():
    """The machine's own mirror of Debian, from apt's configuration."""
    command = ["apt-get", "update", "--print-uris"]
    uris = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    return re.search(r"^'(\S+)/dists/(?:bookworm|trixie|stable)/InRelease'", uris, re.MULTILINE)[1]


def system(suite, *packages):
    """A minimal system of that suite; made once."""
    root = SYSTEMS / suite
    if not (root / "ready").exists():
        shutil.rmtree(root, ignore_errors=True)
        root.mkdir(parents=True)
        include = [f"--include={','.join(packages)}"] if packages else []
        command = ["debootstrap", "--variant=minbase", f"--keyring={KEYRING}", *include]
        script = "/usr/share/debootstrap/scripts/sid"
        subprocess.run([*command, suite, root, mirror(), script], check=True)
        (root / "ready").touch()
    return root


def run_in(root, *command):
    """Run a command with that root, no network but loopback, and a /proc of its own."""
    script = 'ip link set lo up && mount -t proc none "$0/proc" && exec chroot "$0" "$@"'
    command = ["unshare", "-nmpf", "sh", "-ec", script, root, *command]
    done = subprocess.run(
        command, capture_output=True, text=True, check=False, env={"PATH": os.environ["PATH"]}
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def wheel():
    (found,) = (ROOT / "dist").glob("dqlite-*.whl")
    return found


@pytest.fixture(scope="module", params=["trixie", "forky"])
def installed(wheel, request):
    """A system with Python and the wheel."""
    root = system(request.param, "python3", "python3-venv")
    shutil.rmtree(root / "app", ignore_errors=True)
    (root / "app").mkdir()
    for file in [wheel, FAILOVER, OLD_KERNEL]:
        shutil.copy(file, root / "app")
    run_in(root, "python3", "-m", "venv", "/app/venv")
    run_in(root, "/app/venv/bin/pip", "install", "--no-index", f"/app/{wheel.name}")
    return root


def test_cluster_survives_its_leader(installed):
    assert run_in(installed, "/app/venv/bin/python", "/app/failover.py") == "before after\n"


def test_cluster_on_an_old_kernel(installed):
    command = ["python3", "/app/old_kernel.py", "/app/venv/bin/python", "/app/failover.py"]
    assert run_in(installed, *command) == "before after\n"


def test_executable_runs_on_debian_11(wheel):
    root = system("bullseye")
    shutil.rmtree(root / "app", ignore_errors=True)
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(root / "app")
    (root / "app/dqlite/_bin/dqlite").chmod(0o755)
    assert "sqlite   3." in run_in(root, "/app/dqlite/_bin/dqlite", "engine", "info")
