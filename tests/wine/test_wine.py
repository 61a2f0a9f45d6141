"""The shell and the Python package for Windows, under Wine, against nodes on Linux.

`make test-wine` builds them. WINDOWS_BUILD names their directory, WINDOWS_PYTHON that of Python.
"""

import os
import shutil
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

import dqlite
from dqlite.testing import Cluster, free_addresses

HERE = Path(__file__).parent
BUILD = Path(os.environ["WINDOWS_BUILD"])
PYTHON = Path(os.environ["WINDOWS_PYTHON"]) / "python.exe"
SHELL = BUILD / "dqlite.exe"


@pytest.fixture(scope="module")
def environment(tmp_path_factory):
    """A Windows with the packages as a wheel would install them."""
    site = tmp_path_factory.mktemp("site")
    for package in (HERE.parents[1] / "python").glob("dqlite*"):
        ignored = shutil.ignore_patterns("*.so", "_bin", "__pycache__")
        shutil.copytree(package, site / package.name, ignore=ignored)
    (site / "dqlite/_native.pyd").symlink_to(BUILD / "_native.dll")
    (site / "dqlite/_bin").mkdir()
    (site / "dqlite/_bin/dqlite.exe").symlink_to(SHELL)
    prefix = BUILD / "wine"
    variables = os.environ | {
        "WINEPREFIX": str(prefix),
        "WINEDEBUG": "-all",
        "WINEDLLOVERRIDES": "mscoree,mshtml,winemenubuilder.exe=",
        "PYTHONPATH": f"Z:{site}",
    }
    prefix.mkdir(exist_ok=True)
    subprocess.run(["wineserver", "--persistent"], env=variables, check=True)
    try:
        subprocess.run(["wine", "wineboot"], env=variables, check=True)
        shutil.copy(BUILD / "bcryptprimitives.dll", prefix / "drive_c/windows/system32")
        yield variables
    finally:
        subprocess.run(["wineserver", "--kill"], env=variables, check=True)


@pytest.fixture
def wine(environment, tmp_path):
    """Run a program in `tmp_path`, check its status, and return what it has printed."""

    def run(*command, stdin="", status=0):
        ended = subprocess.run(
            ["wine", *command],
            input=stdin.encode(),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=environment,
            cwd=tmp_path,
            check=False,
        )
        printed = ended.stdout.decode().replace("\r\n", "\n")
        assert ended.returncode == status, printed
        return printed

    return run


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture
def hosts(cluster):
    """By name, so that the resolver's thread is used."""
    return ",".join(cluster.addresses).replace("127.0.0.1", "localhost")


def test_shell_runs_a_script(wine, hosts):
    script = "CREATE TABLE t (x);\r\nINSERT INTO t VALUES ('größe');\r\n.output off\r\n"
    script += "SELECT 'hidden';\r\n.output stderr\r\nSELECT x FROM t;\r\n"
    assert wine(SHELL, f"dqlite://{hosts}/script", stdin=script) == "größe\n"


def test_cluster_status(wine, cluster):
    printed = wine(SHELL, "cluster", "status", ",".join(cluster.addresses))
    assert all(address in printed for address in cluster.addresses)


def test_import_backup_restore_and_export(wine, hosts, tmp_path):
    rows = "id,name\n1,Ada\n2,Grace\n"
    (tmp_path / "people.csv").write_text(rows)
    wine(SHELL, "import", "people.csv", f"dqlite://{hosts}/first")
    wine(SHELL, "backup", f"dqlite://{hosts}/first", "-o", "backup.db")
    with closing(sqlite3.connect(tmp_path / "backup.db")) as backup:
        assert backup.execute("SELECT count(*) FROM people").fetchall() == [(2,)]
    wine(SHELL, "restore", "backup.db", f"dqlite://{hosts}/second")
    wine(SHELL, "export", f"dqlite://{hosts}/second", "--table", "people", "-o", "again.csv")
    assert (tmp_path / "again.csv").read_text() == rows
    assert list(tmp_path.glob(".dqlite-*")) == [], "unfinished files are removed"


def test_secret_of_windows_opens_a_node(wine, tmp_path):
    wine(SHELL, "secret", "new", "secret")
    (address,) = free_addresses(1)
    with dqlite.Node(address, tmp_path / "data", secret_file=tmp_path / "secret"):
        url = f"dqlites://{address}/app?secret_file=secret"
        assert wine(SHELL, url, "-e", "SELECT 42") == "42\n"


def test_shell_follows_a_failover(wine, tmp_path):
    with Cluster(tmp_path / "cluster") as cluster:
        url = f"dqlite://{','.join(cluster.addresses)}/app"
        wine(SHELL, url, "-e", "CREATE TABLE t AS SELECT 42")
        cluster.kill()
        assert wine(SHELL, url, "-e", "SELECT * FROM t") == "42\n"


@pytest.mark.parametrize("command", [["play"], ["serve", "--address", "h1:9001"]])
def test_node_commands_say_what_to_use(wine, command):
    assert "docker compose up" in wine(SHELL, *command, status=64)


def test_python_starts_the_shell(wine, hosts):
    assert wine(PYTHON, "-m", "dqlite", f"dqlite://{hosts}/app", "-e", "SELECT 42") == "42\n"


@pytest.mark.parametrize("part", ["packages", "blocking", "interrupts", "event_loops"])
def test_python_client(wine, hosts, part):
    url = f"dqlite://{hosts}/{part}"
    assert wine(PYTHON, HERE / "client.py", part, url, *free_addresses(1)) == "done\n"
