"""Restores and backups whose decisive request or answer is lost on the network."""

from __future__ import annotations

import select
import socket
import sqlite3
import subprocess
import threading
from contextlib import closing, suppress

import pytest

import dqlite
from dqlite._node.diagnostics import executable
from dqlite.testing import free_addresses


class Gap:
    """The address of a node. It cuts connections whose client has sent a mark."""

    def __init__(self, node):
        self.node, self.listener = node, socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.mark, self.marks, self.cuts = b"", 0, 0
        """The first `cuts` of the connections with the mark are cut; `marks` counts them all."""
        self.after_delivery = None
        """If it is set, the request arrives, and this is called instead of passing the answer."""
        self.last_request = None
        """If it is set, the cut waits for these bytes behind the mark."""
        self.lost_answer = None
        """The first answer with these bytes is lost, together with its connection."""
        self.threads = [threading.Thread(target=self.accept)]
        self.threads[0].start()

    def close(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        for thread in self.threads:
            thread.join(30)
        self.listener.close()

    def accept(self):
        with suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                self.threads.append(threading.Thread(target=self.serve, args=[client]))
                self.threads[-1].start()

    def is_due(self, heard):
        position = heard.find(self.mark)
        return position >= 0 and (self.last_request or b"") in heard[position:]

    def serve(self, client):
        host, _, port = self.node.rpartition(":")
        heard = b""
        with suppress(OSError), client, socket.create_connection((host, port)) as node:
            while data := (source := select.select([client, node], [], [])[0][0]).recv(1 << 16):
                if source is node:
                    if self.lost_answer and self.lost_answer in data:
                        self.lost_answer = None
                        return
                    client.sendall(data)
                    continue
                is_marked = not self.is_due(heard) and self.is_due(heard + data)
                heard += data
                self.marks += is_marked
                if is_marked and self.marks <= self.cuts:
                    if self.after_delivery:
                        node.sendall(data)
                        node.recv(1)
                        self.after_delivery()
                    return
                node.sendall(data)


@pytest.fixture
def gap(tmp_path):
    """A node behind a gap. Its database app has the value old."""
    with (
        closing(Gap(*free_addresses(1))) as gap,
        dqlite.Node(gap.address, tmp_path / "node", bind_address=gap.node) as node,
    ):
        node.wait_ready()
        execute(gap, "CREATE TABLE t AS SELECT 'old' AS v")
        yield gap


def execute(gap, sql):
    with dqlite.connect(gap.address, database="app") as conn:
        return [value for (value,) in conn.fetch(sql)]


def run(directory, *arguments):
    command = [executable(), *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False, cwd=directory)


@pytest.mark.parametrize(
    ("after_delivery", "expected"),
    [
        (None, (0, 2, ["from the file"])),
        ("SELECT 1", (0, 1, ["from the file"])),
        ("INSERT INTO t VALUES ('later')", (4, 1, ["from the file", "later"])),
    ],
    ids=["request", "answer", "answer, and a client writes"],
)
def test_upload_is_repeated_only_if_it_had_no_effect(gap, tmp_path, after_delivery, expected):
    with closing(sqlite3.connect(tmp_path / "new.db")) as new:
        # SQLite writes the last byte of this value at the very end of the file.
        new.execute("CREATE TABLE t AS SELECT 'from the file' AS v")
    gap.mark, gap.cuts = b"from the file", 1
    gap.after_delivery = after_delivery and (lambda: execute(gap, after_delivery))
    done = run(tmp_path, "restore", "new.db", gap.address, "app", "--force")
    assert (done.returncode, gap.marks, execute(gap, "SELECT v FROM t")) == expected, done.stderr
    (saved,) = tmp_path.glob("app-before-restore-*.db")
    with closing(sqlite3.connect(saved)) as copy:
        assert copy.execute("SELECT v FROM t").fetchall() == [("old",)]


@pytest.mark.parametrize(
    ("command", "status"),
    [
        (("import", "rows.csv"), 4),
        # The commit of --fresh leaves the data as it is.
        (("backup", "--fresh", "-o", "app.db"), 1),
    ],
    ids=["import", "backup"],
)
def test_lost_commit_is_an_unknown_outcome_if_it_changes_data(gap, tmp_path, command, status):
    (tmp_path / "rows.csv").write_text("a,b\n1,2\n")
    gap.mark, gap.cuts = b"COMMIT", 1 << 30
    done = run(tmp_path, *command, gap.address, "app", "--patience", "1ms")
    assert "the commit may have taken effect" in done.stderr
    assert done.returncode == status


def test_import_that_has_sent_no_write_has_no_unknown_outcome(gap, tmp_path):
    (tmp_path / "rows.csv").write_text("a,b\n1,2\n")
    gap.mark, gap.cuts = b"foreign_keys = OFF", 1 << 30
    done = run(tmp_path, "import", "rows.csv", gap.address, "app", "--patience", "1ms")
    assert gap.marks > 0
    assert done.returncode == 1


def test_export_does_not_repeat_a_write_whose_answer_is_lost(gap, tmp_path):
    gap.lost_answer = b"EXPORTED"
    query = "INSERT INTO t VALUES ('exported') RETURNING upper(v) AS v"
    done = run(tmp_path, "export", gap.address, "app", "--query", query, "-o", "rows.csv")
    assert execute(gap, "SELECT v FROM t") == ["old", "exported"]
    assert done.returncode == 4
    assert not (tmp_path / "rows.csv").exists()


def test_export_repeats_a_pragma_whose_answer_is_lost(gap, tmp_path):
    execute(gap, "CREATE TABLE described (remarkable)")
    gap.lost_answer = b"remarkable"
    query = "PRAGMA table_info(described)"
    done = run(tmp_path, "export", gap.address, "app", "--query", query, "-o", "rows.csv")
    assert (done.returncode, gap.lost_answer) == (0, None), done.stderr
    assert "remarkable" in (tmp_path / "rows.csv").read_text()


APPEND = ("import", "rows.csv", "--table", "u", "--patience=1s")
LAST_STEP, APPENDING_STEP = b"DROP TABLE _dqlite_import", b'DROP TABLE "_dqlite_rows'


def lose_commit(gap, directory, step, *, then):
    """Prepare an import into the table u. The answer to the commit of a step will be lost."""
    execute(gap, "CREATE TABLE u (v CHECK (v <> 'bad'))")
    (directory / "rows.csv").write_text("v\nnew\n")
    gap.mark, gap.cuts, gap.last_request, gap.after_delivery = step, 1, b"COMMIT", then


def cut_later_imports(gap):
    gap.mark, gap.cuts = b"_dqlite_import", 1 << 30
    gap.last_request = gap.after_delivery = None


def test_import_whose_last_commit_is_lost_does_not_advise_a_second_run(gap, tmp_path):
    lose_commit(gap, tmp_path, LAST_STEP, then=lambda: cut_later_imports(gap))
    done = run(tmp_path, *APPEND, gap.address, "app")
    assert execute(gap, "SELECT v FROM u") == ["new"]
    assert execute(gap, "SELECT name FROM sqlite_schema") == ["t", "u"]
    assert done.returncode == 4, done.stderr
    assert "only if" in done.stderr
    assert "the same command continues" not in done.stderr


def test_import_that_is_stopped_in_its_last_commit_does_not_advise_a_second_run(gap, tmp_path):
    def stop():
        process.terminate()
        process.wait(30)

    lose_commit(gap, tmp_path, LAST_STEP, then=stop)
    command = [executable(), *APPEND, gap.address, "app"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, cwd=tmp_path) as process:
        _, said = process.communicate(timeout=50)
    assert execute(gap, "SELECT v FROM u") == ["new"]
    assert "only if" in said
    assert "the same command continues" not in said


def test_restart_of_an_import_does_not_add_its_rows_again(gap, tmp_path):
    lose_commit(gap, tmp_path, APPENDING_STEP, then=lambda: cut_later_imports(gap))
    assert "same command continues" in run(tmp_path, *APPEND, gap.address, "app").stderr
    gap.cuts = 0

    restarted = run(tmp_path, *APPEND, "--restart", gap.address, "app")
    assert restarted.returncode == 1
    assert "without --restart" in restarted.stderr

    continued = run(tmp_path, *APPEND, gap.address, "app")
    assert continued.returncode == 0
    assert execute(gap, "SELECT v FROM u") == ["new"]


def test_import_reports_skipped_rows_although_an_answer_is_lost(gap, tmp_path):
    lose_commit(gap, tmp_path, APPENDING_STEP, then=lambda: None)
    (tmp_path / "rows.csv").write_text("v\nnew\nbad\n")
    skip = ("--on-bad-row", "skip", "--rejects", "rejects.csv", "--patience=1m")
    done = run(tmp_path, *APPEND[:-1], *skip, gap.address, "app")
    assert (done.returncode, gap.marks) == (0, 1), done.stderr
    assert "bad" in (tmp_path / "rejects.csv").read_text()


def test_continued_import_says_that_an_earlier_run_may_have_skipped_rows(gap, tmp_path):
    lose_commit(gap, tmp_path, APPENDING_STEP, then=lambda: cut_later_imports(gap))
    (tmp_path / "rows.csv").write_text("v\nnew\nbad\n")
    command = (*APPEND, "--on-bad-row", "skip", gap.address, "app")
    assert run(tmp_path, *command).returncode != 0
    gap.cuts = 0
    assert "may have left out" in run(tmp_path, *command).stderr
    assert execute(gap, "SELECT v FROM u") == ["new"]


def test_refused_import_names_its_line_and_leaves_nothing_if_an_answer_is_lost(gap, tmp_path):
    lose_commit(gap, tmp_path, APPENDING_STEP, then=lambda: cut_later_imports(gap))
    (tmp_path / "rows.csv").write_text("v\nnew\nbad\n")
    done = run(tmp_path, *APPEND[:-1], "--patience=1ms", gap.address, "app")
    assert "line 3" in done.stderr
    assert "All rows were copied" not in done.stderr
    assert execute(gap, "SELECT name FROM sqlite_schema") == ["t", "u"]


@pytest.mark.parametrize("source", ["any", "leader"])
def test_backup_fails_unless_the_leader_confirms_that_it_leads(gap, tmp_path, source):
    # A leader runs this statement only while it holds the lease.
    gap.mark, gap.cuts = b"BEGIN", 1 << 30
    backup = ("backup", gap.address, "app", "-o", "app.db", "--patience", "1ms", "--from")
    assert run(tmp_path, *backup, source).returncode != 0
    assert gap.marks > 0
    assert not (tmp_path / "app.db").exists()
    assert "may lack acknowledged writes" in run(tmp_path, *backup, gap.address).stdout
