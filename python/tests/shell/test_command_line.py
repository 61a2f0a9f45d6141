"""Targets, the form of go-dqlite's shell, help, completions and manual pages."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import sqlite3
import subprocess
from pathlib import Path

import pytest

import dqlite
from dqlite._node.diagnostics import executable
from dqlite.testing import Cluster

MANUAL = Path(__file__).parents[3] / "docs/commands.md"


@pytest.fixture
def go(run, server, database):
    """Run the command line as with go-dqlite."""
    return lambda *args: run("-s", server.address, database, *args)


def test_go_dqlite_form_prints_its_output(go, server):
    member = server.address
    cluster = go(".cluster")
    assert re.fullmatch(rf"[0-9a-f]+\|{member}\|voter\n", cluster.stdout), cluster
    assert go(".leader").stdout == f"{member}\n"
    assert go(f".describe {member}").stdout == f"{member}|0|0\n"
    number = int(cluster.stdout.partition("|")[0], 16)
    expected = [{"ID": number, "Address": member, "Role": 0}]
    text = go("-f", "json", ".cluster").stdout
    assert text == json.dumps(expected, indent="\t") + "\n"
    assert json.loads(go(f".describe {member}", "-f", "json").stdout) == {
        "FailureDomain": 0,
        "Weight": 0,
    }


def test_go_dqlite_form_runs_several_statements(go):
    done = go("CREATE TABLE t (a, b); INSERT INTO t VALUES ('x;y', 1); SELECT * FROM t; .leader")
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("a\tb\nx;y\t1\n127.0.0.1:")


def test_database_may_have_the_name_of_a_command(run, server):
    done = run("-s", server.address, "node", ".databases")
    assert "node" in done.stdout.split()


def test_dump_writes_the_database_file(go, server, database, tmp_path):
    go("CREATE TABLE t (a)")
    done = go(f".dump {server.address} {database}")
    assert (done.returncode, done.stdout) == (0, "OK\n"), done.stderr
    assert (tmp_path / database).read_bytes().startswith(b"SQLite format 3\0")


def test_reconfigure_continues_with_one_node(run, tmp_path):
    with Cluster(tmp_path) as trio, dqlite.connect(trio.url("app")) as conn:
        conn.execute("CREATE TABLE t (v)")
        leader = trio.leader()
    # The other two are lost.
    directory, store = leader.data_dir, tmp_path / "wanted.yaml"
    shutil.copy(directory / "cluster.yaml", store)
    command = f".reconfigure {directory} {store}"
    refused = run("shell", leader.address, "app", "-e", command)
    assert refused.returncode == 5
    assert "--yes" in refused.stderr
    done = run("-s", leader.address, "app", command)
    assert (done.returncode, done.stdout) == (0, "OK\n"), done.stderr
    assert f"--join {leader.address}" in done.stderr
    with (
        dqlite.Node(leader.address, directory),
        dqlite.connect(f"dqlite://{leader.address}/app") as conn,
    ):
        conn.execute("INSERT INTO t VALUES (1)")
    store.write_text("- ID: 1\n  Address: other:1\n  Role: 0\n")
    wrong = run("-s", leader.address, "app", command)
    assert wrong.returncode == 64
    assert "does not list" in wrong.stderr


def test_data_directory_and_node_store_are_targets(run, server, tmp_path):
    directory = str(server.data_dir)
    assert run("shell", directory, "app", "-e", "SELECT 1").stdout == "1\n"
    store = tmp_path / "cluster.yaml"
    store.write_text(f"- ID: 1\n  Address: {server.address}\n  Role: 0\n")
    assert run("shell", str(store), "app", "-e", "SELECT 2").stdout == "2\n"
    assert run("-s", f"file://{store}", "app", "SELECT 3 AS a").stdout == "a\n3\n"
    (tmp_path / "old.db").write_bytes(b"SQLite format 3\0")
    done = run("shell", "./old.db", "app", "-e", "SELECT 1")
    assert (done.returncode, "dqlite import" in done.stderr) == (64, True)


@pytest.fixture
def own_server(addresses, tmp_path):
    """A node for examples, which choose the names of their databases themselves."""
    with dqlite.Node(addresses(1)[0], tmp_path / "node") as node:
        yield node


def test_examples_of_the_help_work(run, own_server, tmp_path):
    text = run("shell", "--help").stdout
    examples = re.findall(r"^  (dqlite .*?)(?:   .*)?$", text, re.MULTILINE)
    assert len(examples) >= 6
    (tmp_path / "schema.sql").write_text("CREATE TABLE IF NOT EXISTS t (a);")
    for example in examples[1:]:
        command, _, output = example.replace("localhost:9001", own_server.address).partition(" > ")
        command, _, stdin = command.partition(" < ")
        done = run(*shlex.split(command)[1:], stdin=(tmp_path / stdin).read_text() if stdin else "")
        assert done.returncode == 0, (example, done.stderr)
        assert bool(done.stdout) == (not stdin), (example, output)


@pytest.mark.long
def test_examples_of_transfers_work(run, own_server, database, tmp_path):
    with sqlite3.connect(tmp_path / "old.db") as old:
        old.execute("CREATE TABLE animals (name)")
        old.execute("INSERT INTO animals VALUES ('cat')")
    old.close()
    (tmp_path / "dump.sql").write_text("CREATE TABLE t (a); INSERT INTO t VALUES (1);")
    (tmp_path / "people.csv").write_text("id,name\n1,Ada\n")
    for name, count in {"import": 3, "backup": 4, "restore": 4, "export": 3}.items():
        if name == "export":
            (tmp_path / "people.csv").unlink()
        text = run(name, "--help").stdout
        examples = re.findall(r"^  (dqlite .*?)(?:  .*)?$", text, re.MULTILINE)
        assert len(examples) == count
        for example in examples:
            own = re.sub(r"localhost:9001 app\b", f"{own_server.address} {database}", example)
            done = run(*shlex.split(own.replace("localhost:9001", own_server.address))[1:])
            assert done.returncode == 0, (example, done.stderr)
            assert done.stdout, example


def test_examples_of_the_page_on_backups_work_in_an_empty_directory(
    environment, own_server, database, tmp_path
):
    # The examples of an archive need a bucket, or the past days.
    backups = MANUAL.with_name("backup.md").read_text()
    backups = re.sub(r"\n## Archive\n.*?(?=\n## )", "", backups, flags=re.DOTALL)
    page = MANUAL.with_name("import.md").read_text() + backups
    script = "".join(re.findall(r"```sh\n(.*?)```", page, re.DOTALL))
    script = re.sub(r"h1:9001(,h2:9001)?/", f"{own_server.address}/{database}", script)
    script = script.replace("h1:9001,h2:9001", own_server.address)
    # The scheduled backup would not end.
    script = script.replace(" --every 1h", "").replace("dqlite ", f"{executable()} ")
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, env=environment, check=True)
    assert len(list(tmp_path.glob("backups/*.db.lz4"))) == 1


def test_examples_of_the_manual_work(run, own_server, tmp_path):
    """Each line `$ dqlite ...` is followed by its output."""
    blocks = re.findall(r"```console\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    steps = [step for block in blocks for step in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]]
    assert len(steps) >= 5
    for step in steps:
        command, _, expected = step.partition("\n")
        words = shlex.split(command.replace("h1:9001", own_server.address))
        done = run(*words[1:])
        output = (done.stdout + done.stderr).replace(own_server.address, "h1:9001")
        assert output == expected, command


@pytest.mark.needs("bash")
def test_completions_are_valid_bash(run):
    script = run("completions", "bash").stdout
    assert "--read-only" in script
    subprocess.run(["bash", "-n"], input=script.encode(), check=True)


def test_manual_pages(run, tmp_path):
    assert run("man").stdout.startswith(".")
    assert run("man", "--dir", "pages").returncode == 0
    assert (tmp_path / "pages/dqlite-shell.1").exists()


def test_node_is_still_a_command(run):
    done = run("node", "--control", "stdio")
    assert json.loads(done.stdout)["type"] == "hello"
