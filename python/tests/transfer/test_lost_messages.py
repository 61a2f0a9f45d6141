"""Restores and backups whose decisive request or answer is lost on the network."""

from __future__ import annotations

import json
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
        """If it is set, the cut waits for these bytes after the mark."""
        self.lost_answer = None
        """The first answer with these bytes is lost, together with its connection."""
        self.is_late = False
        """If it is set, the cut request arrives just before the next BEGIN of any client."""
        self.late_request = None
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
                    if self.is_late:
                        self.late_request = node.dup(), data
                    if self.after_delivery:
                        node.sendall(data)
                        node.recv(1)
                        self.after_delivery()
                    return
                if self.late_request and b"BEGIN" in data:
                    self.deliver_late_request()
                node.sendall(data)

    def deliver_late_request(self):
        (node, request), self.late_request = self.late_request, None
        with node:
            node.sendall(request)
            node.recv(1)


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


SWITCH = b"app".ljust(8, b"\0") + (1).to_bytes(8, "little")
"""The name and `replace` in the last request of a forced restore."""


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
    gap.mark, gap.cuts, gap.last_request = b"from the file", 1, SWITCH
    gap.after_delivery = after_delivery and (lambda: execute(gap, after_delivery))
    done = run(tmp_path, "restore", "new.db", gap.address, "app", "--force")
    assert (done.returncode, gap.marks, execute(gap, "SELECT v FROM t")) == expected, done.stderr
    (saved,) = tmp_path.glob("app-before-restore-*.db")
    with closing(sqlite3.connect(saved)) as copy:
        assert copy.execute("SELECT v FROM t").fetchall() == [("old",)]


def test_write_after_a_lost_lock_is_saved_by_the_next_attempt(gap, tmp_path):
    with closing(sqlite3.connect(tmp_path / "new.db")) as new:
        new.execute("CREATE TABLE t AS SELECT 'from the file' AS v")

    # The first attempt has saved the database when it loses its connection, and so the lock.
    gap.mark, gap.cuts, gap.last_request = b"from the file", 1 << 30, SWITCH
    command = [executable(), "restore", "new.db", gap.address, "app", "--force"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, cwd=tmp_path) as process:
        assert any("trying again" in line for line in process.stderr)
        execute(gap, "INSERT INTO t VALUES ('later')")
        gap.cuts = 0
        _, said = process.communicate(timeout=120)

    assert (process.returncode, execute(gap, "SELECT v FROM t")) == (0, ["from the file"]), said
    (saved,) = tmp_path.glob("app-before-restore-*.db")
    with closing(sqlite3.connect(saved)) as copy:
        assert copy.execute("SELECT v FROM t").fetchall() == [("old",), ("later",)]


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


SKIP = ("--on-bad-row", "skip")
STARTING_STEP, FILLING_STEP = b"INSERT OR REPLACE", b'INSERT INTO "'


def interrupt(gap, directory, step, rows, options=()):
    """Let an import fail after the commit of a step. Return a function that runs it again."""

    def again(*options):
        return run(directory, *APPEND[:-1], *options, gap.address, "app")

    (directory / "rows.csv").write_text(rows)
    gap.mark, gap.cuts, gap.last_request = step, 1, b"COMMIT"
    gap.after_delivery = lambda: cut_later_imports(gap)
    failed = again("--patience=1ms", *options)
    assert failed.returncode == 4, failed.stderr
    advice = "continues without --restart" if "--restart" in options else "same command continues"
    assert step == STARTING_STEP or advice in failed.stderr
    gap.cuts = 0
    return again


def interrupt_append(gap, directory, step, rows="v\nnew\n", options=()):
    execute(gap, "CREATE TABLE u (v CHECK (v <> 'bad'))")
    return interrupt(gap, directory, step, rows, options)


def assert_finished(gap, done, values):
    assert done.returncode == 0, done.stderr
    assert execute(gap, "SELECT v FROM u") == values
    assert execute(gap, "SELECT name FROM sqlite_schema") == ["t", "u"]


@pytest.mark.parametrize("step", [FILLING_STEP, APPENDING_STEP], ids=["staged", "added"])
def test_import_with_other_options_adds_each_row_once(gap, tmp_path, step):
    again = interrupt_append(gap, tmp_path, step)
    assert_finished(gap, again(*SKIP, "--encoding=utf-8"), ["new"])


def test_restart_is_refused_with_a_way_out_once_the_rows_were_added(gap, tmp_path):
    again = interrupt_append(gap, tmp_path, APPENDING_STEP)
    restarted = again("--restart", *SKIP)
    assert restarted.returncode == 1
    assert "without --restart" in restarted.stderr

    execute(gap, "UPDATE u SET v = 'edited'")
    finished = again()
    assert_finished(gap, finished, ["edited"])
    assert "an earlier run added 1 row" in finished.stdout
    assert "This run added none" in finished.stdout
    assert_finished(gap, again(), ["edited", "new"])


def test_restart_fills_a_table_that_was_emptied(gap, tmp_path):
    again = interrupt_append(gap, tmp_path, APPENDING_STEP)
    execute(gap, "DELETE FROM u")
    assert_finished(gap, again("--restart"), ["new"])


@pytest.mark.parametrize("step", [FILLING_STEP, APPENDING_STEP], ids=["staged", "added"])
def test_import_creates_a_table_that_was_dropped_meanwhile(gap, tmp_path, step):
    again = interrupt_append(gap, tmp_path, step)
    execute(gap, "DROP TABLE u")
    assert_finished(gap, again(), ["new"])


def test_changed_file_replaces_staged_rows_with_restart(gap, tmp_path):
    again = interrupt_append(gap, tmp_path, FILLING_STEP)
    (tmp_path / "rows.csv").write_text("v\nchanged\n")
    assert "--restart" in again().stderr
    assert_finished(gap, again("--restart"), ["changed"])


def test_changed_file_is_added_only_after_the_advised_statement(gap, tmp_path):
    again = interrupt_append(gap, tmp_path, APPENDING_STEP)
    (tmp_path / "rows.csv").write_text("v\nchanged\n")
    refused = again("--restart")
    assert (refused.returncode, execute(gap, "SELECT v FROM u")) == (5, ["new"])
    execute(gap, refused.stderr.splitlines()[-1])
    assert_finished(gap, again(), ["new", "changed"])


def test_half_created_table_gets_no_rows_of_another_import(gap, tmp_path):
    again = interrupt(gap, tmp_path, FILLING_STEP, "v\nnew\n")
    assert again(*SKIP).returncode == 5
    (tmp_path / "rows.csv").write_text("v\nchanged\n")
    assert again("--restart").returncode == 5
    assert execute(gap, "SELECT v FROM u") == ["new"]

    (tmp_path / "rows.csv").write_text("v\nnew\n")
    assert_finished(gap, again("--restart", *SKIP), ["new"])


def test_restart_keeps_a_table_that_the_import_has_not_created(gap, tmp_path):
    again = interrupt(gap, tmp_path, STARTING_STEP, "v\nnew\n")
    execute(gap, "CREATE TABLE u AS SELECT 'mine' AS v")
    done = again("--restart")
    assert (done.returncode, execute(gap, "SELECT v FROM u")) == (0, ["mine", "new"])


@pytest.mark.parametrize("options", [(), (*SKIP, "--rejects", "rejects.csv")])
def test_continued_import_reports_the_rows_that_were_left_out(gap, tmp_path, options):
    again = interrupt_append(gap, tmp_path, APPENDING_STEP, "v\nnew\nbad\ntoo,long\n", SKIP)
    done = again("--json", *options)
    assert_finished(gap, done, ["new"])
    report = json.loads(done.stdout)
    assert [report[key] for key in ("rows", "skipped", "added_earlier")] == [1, 2, True]
    assert "rows.csv:3" in done.stderr
    if options:
        assert len((tmp_path / "rejects.csv").read_text().splitlines()) == 3


def interrupt_file(gap, directory, name, text, step=FILLING_STEP):
    """Like `interrupt`, for any file and without --table."""

    def again(*options, command="import"):
        return run(directory, command, name, *options, gap.address, "app")

    (directory / name).write_text(text)
    gap.mark, gap.cuts, gap.marks, gap.last_request = step, 1, 0, b"COMMIT"
    gap.after_delivery = lambda: cut_later_imports(gap)
    assert again("--patience=1ms").returncode == 4
    gap.cuts = 0
    return again


def test_position_without_a_table_keeps_its_stored_id(gap, tmp_path):
    again = interrupt_file(gap, tmp_path, "u.csv", "v\nnew\n")
    (stored,) = execute(gap, "SELECT source FROM _dqlite_import")
    assert ", table: None," in stored

    # An equal file has the same id, but another table.
    (tmp_path / "twin.csv").write_text("v\nnew\n")
    assert run(tmp_path, "import", "twin.csv", gap.address, "app").returncode == 0
    assert execute(gap, "SELECT v FROM twin") == ["new"]
    execute(gap, "DROP TABLE twin")
    assert_finished(gap, again(), ["new"])


def test_position_without_marks_is_refused_until_it_is_removed(gap, tmp_path):
    again = interrupt_file(gap, tmp_path, "u.csv", "v\nnew\n")
    execute(gap, "DROP TRIGGER _dqlite_mark_1")
    execute(gap, "DROP TABLE _dqlite_marks")
    for options in (), ("--restart",):
        refused = again(*options)
        assert (refused.returncode, execute(gap, "SELECT v FROM u")) == (5, ["new"])

    execute(gap, "DROP TABLE u")
    execute(gap, refused.stderr.splitlines()[-1])
    assert_finished(gap, again(), ["new"])


@pytest.mark.parametrize("created", [True, False], ids=["created", "added"])
@pytest.mark.parametrize("mine", [[], ["mine"]], ids=["empty", "used"])
def test_position_does_not_outlive_its_table(gap, tmp_path, created, mine):
    if created:
        again = interrupt(gap, tmp_path, FILLING_STEP, "v\nnew\n")
    else:
        again = interrupt_append(gap, tmp_path, APPENDING_STEP)
    execute(gap, "DROP TABLE u")
    execute(gap, "CREATE TABLE u (v)")
    if mine:
        execute(gap, "INSERT INTO u VALUES ('mine')")
        assert again("--no-compare").returncode == 5
        refused = again("--restart")
        assert (refused.returncode, execute(gap, "SELECT v FROM u")) == (5, mine)
        execute(gap, refused.stderr.splitlines()[-1])
    assert_finished(gap, again("--no-compare"), [*mine, "new"])


def test_import_is_not_finished_on_an_emptied_table(gap, tmp_path):
    again = interrupt_append(gap, tmp_path, APPENDING_STEP)
    execute(gap, "DELETE FROM u")
    refused = again()
    assert (refused.returncode, "--restart" in refused.stderr) == (5, True)


@pytest.mark.parametrize(
    ("target", "when", "then"),
    [
        ("VIEW u AS SELECT v FROM t WHERE 0", "INSTEAD OF", ""),
        ("TABLE u (v)", "AFTER", "DELETE FROM u;"),
    ],
    ids=["view", "table"],
)
def test_target_that_passes_its_rows_on_is_not_emptied(gap, tmp_path, target, when, then):
    execute(gap, f"CREATE {target}")
    body = f"INSERT INTO t VALUES (new.v); {then}"
    execute(gap, f"CREATE TRIGGER pass_on {when} INSERT ON u BEGIN {body} END")
    again = interrupt(gap, tmp_path, APPENDING_STEP, "v\nnew\n")
    assert "without --restart" in again("--restart").stderr
    assert again().returncode == 0
    assert execute(gap, "SELECT v FROM t") == ["old", "new"]


def test_import_adds_rows_to_a_table_of_sqlite(gap, tmp_path):
    execute(gap, "CREATE TABLE u (id INTEGER PRIMARY KEY AUTOINCREMENT)")
    (tmp_path / "rows.csv").write_text("name,seq\nu,500\n")
    done = run(tmp_path, "import", "rows.csv", "--table", "sqlite_sequence", gap.address, "app")
    assert done.returncode == 0, done.stderr
    assert execute(gap, "SELECT name FROM sqlite_sequence") == ["u"]


def test_forced_restore_does_not_continue_an_import_of_its_file(gap, tmp_path):
    again = interrupt_file(gap, tmp_path, "app.sql", "CREATE TABLE u AS SELECT 'new' AS v;")
    assert again("--force", command="restore").returncode == 0
    assert execute(gap, "SELECT name FROM sqlite_schema") == ["u"]
    (saved,) = tmp_path.glob("app-before-restore-*.db")
    with closing(sqlite3.connect(saved)) as copy:
        assert copy.execute("SELECT v FROM t").fetchall() == [("old",)]


def test_import_is_not_continued_on_an_emptied_table(gap, tmp_path):
    again = interrupt(gap, tmp_path, FILLING_STEP, "v\nnew\n")
    execute(gap, "DELETE FROM u")
    assert "--restart starts over" in again("--no-compare").stderr
    assert_finished(gap, again("--restart"), ["new"])


def test_forced_restore_forgets_interrupted_imports(gap, tmp_path):
    again = interrupt_append(gap, tmp_path, APPENDING_STEP)
    (tmp_path / "app.sql").write_text("CREATE TABLE t (v); CREATE TABLE u AS SELECT 'saved' AS v;")
    restored = run(tmp_path, "restore", "app.sql", gap.address, "app", "--force")
    assert_finished(gap, restored, ["saved"])
    assert_finished(gap, again(), ["saved", "new"])


DUMP = """CREATE TABLE u (v); INSERT INTO u VALUES ('new');
CREATE VIRTUAL TABLE words USING fts5(v);
"""


def test_dump_continues_only_with_its_own_tables(gap, tmp_path):
    again = interrupt_file(gap, tmp_path, "app.sql", DUMP)
    (tmp_path / "rows.csv").write_text("v\nother\n")
    assert run(tmp_path, *APPEND, gap.address, "app").returncode == 5

    execute(gap, "DROP TABLE words")
    assert "--restart drops the other tables" in again().stderr
    execute(gap, "CREATE VIRTUAL TABLE words USING fts5(v)")
    assert "words was replaced" in again("--restart").stderr

    execute(gap, "DROP TABLE words")
    done = again("--restart")
    execute(gap, "DROP TABLE words")
    assert_finished(gap, done, ["new"])


def test_marks_survive_vacuum_and_stay_out_of_dumps(gap, tmp_path):
    execute(gap, "CREATE TABLE _dqlite_rows_x (line)")
    execute(gap, "CREATE TABLE _dqlite_result_x (line)")
    again = interrupt_file(gap, tmp_path, "app.sql", DUMP)
    execute(gap, "VACUUM")
    dumped = run(tmp_path, "shell", f"{gap.address}/app", "-e", ".dump").stdout
    assert ("words" in dumped, "_dqlite" in dumped) == (True, False)
    assert "(continued)" in again().stdout


def test_forced_restore_saves_a_table_that_has_replaced_its_own(gap, tmp_path):
    again = interrupt_file(gap, tmp_path, "app.sql", "CREATE TABLE u AS SELECT 'new' AS v;")
    execute(gap, "DROP TABLE u")
    execute(gap, "CREATE TABLE u AS SELECT 'mine' AS v")
    assert again("--force", command="restore").returncode == 0
    assert execute(gap, "SELECT v FROM u") == ["new"]
    (saved,) = tmp_path.glob("app-before-restore-*.db")
    with closing(sqlite3.connect(saved)) as copy:
        assert copy.execute("SELECT v FROM u").fetchall() == [("mine",)]


def test_interrupted_restart_advises_a_run_without_it(gap, tmp_path):
    again = interrupt_append(gap, tmp_path, APPENDING_STEP, options=["--restart"])
    assert_finished(gap, again(), ["new"])


def test_rejects_are_written_before_the_last_commit(gap, tmp_path):
    lose_commit(gap, tmp_path, LAST_STEP, then=lambda: cut_later_imports(gap))
    (tmp_path / "rows.csv").write_text("v\nnew\nbad\n")
    done = run(tmp_path, *APPEND, *SKIP, "--rejects", "rejects.csv", gap.address, "app")
    assert (done.returncode, "rows.csv:3" in done.stderr) == (4, True), done.stderr
    assert "bad" in (tmp_path / "rejects.csv").read_text()


def test_import_reports_skipped_rows_although_an_answer_is_lost(gap, tmp_path):
    lose_commit(gap, tmp_path, APPENDING_STEP, then=lambda: None)
    (tmp_path / "rows.csv").write_text("v\nnew\nbad\n")
    skip = ("--on-bad-row", "skip", "--rejects", "rejects.csv", "--patience=1m")
    done = run(tmp_path, *APPEND[:-1], *skip, gap.address, "app")
    assert (done.returncode, gap.marks) == (0, 1), done.stderr
    assert "bad" in (tmp_path / "rejects.csv").read_text()


def test_refused_import_names_its_line_and_leaves_nothing_if_an_answer_is_lost(gap, tmp_path):
    lose_commit(gap, tmp_path, APPENDING_STEP, then=lambda: cut_later_imports(gap))
    (tmp_path / "rows.csv").write_text("v\nnew\nbad\n")
    done = run(tmp_path, *APPEND[:-1], "--patience=1ms", gap.address, "app")
    assert "line 3" in done.stderr
    assert "The copy is complete" not in done.stderr
    assert execute(gap, "SELECT name FROM sqlite_schema") == ["t", "u"]


@pytest.mark.parametrize("step", [FILLING_STEP, LAST_STEP], ids=["rows", "last"])
def test_commit_that_arrives_during_the_retry_counts_once(gap, tmp_path, step):
    lose_commit(gap, tmp_path, step, then=None)
    gap.is_late = True
    (tmp_path / "rows.csv").write_text("v\nnew\nbad\n")
    done = run(tmp_path, *APPEND[:-1], *SKIP, "--json", gap.address, "app")
    assert_finished(gap, done, ["new"])
    report = json.loads(done.stdout)
    assert (report["rows"], report["skipped"], gap.marks > 0) == (1, 1, True)


def replace_u(gap, columns):
    execute(gap, "DROP TABLE u")
    execute(gap, f"CREATE TABLE u ({columns})")


def test_rows_are_staged_again_for_a_table_with_other_types(gap, tmp_path):
    execute(gap, "CREATE TABLE u (v INTEGER)")
    again = interrupt(gap, tmp_path, FILLING_STEP, "v\n01067\n")
    replace_u(gap, "v TEXT")
    assert_finished(gap, again("--no-compare"), ["01067"])


@pytest.mark.parametrize("exists", [False, True], ids=["created", "existing"])
def test_import_stops_if_its_table_is_replaced_during_the_run(gap, tmp_path, exists):
    if exists:
        execute(gap, "CREATE TABLE u (v INTEGER)")
    (tmp_path / "rows.csv").write_text("v\n01067\n")
    gap.mark, gap.cuts, gap.last_request = FILLING_STEP, 1, b"COMMIT"
    gap.after_delivery = lambda: replace_u(gap, "v TEXT")

    command = (*APPEND[:-1], "--no-compare", gap.address, "app")
    done = run(tmp_path, *command)
    assert (done.returncode, "table u was dropped" in done.stderr) == (1, True), done.stderr
    assert execute(gap, "SELECT v FROM u") == []
    assert_finished(gap, run(tmp_path, *command), ["01067"])


def test_restart_keeps_an_older_virtual_table_that_was_renamed(gap, tmp_path):
    execute(gap, "CREATE VIRTUAL TABLE kept USING fts5(v)")
    execute(gap, "INSERT INTO kept VALUES ('mine')")
    again = interrupt_file(gap, tmp_path, "app.sql", DUMP)
    execute(gap, "DROP TABLE words")
    execute(gap, "ALTER TABLE kept RENAME TO words")
    execute(gap, "VACUUM")
    assert "words was replaced" in again("--restart").stderr
    assert execute(gap, "SELECT v FROM words") == ["mine"]


NOTES = """CREATE TABLE notes_content (v); INSERT INTO notes_content VALUES ('tea');
CREATE TRIGGER added AFTER INSERT ON notes_content BEGIN SELECT 1; END;
CREATE VIRTUAL TABLE notes USING fts5(v, content=notes_content);
INSERT INTO notes (notes) VALUES ('rebuild');
"""


@pytest.mark.parametrize("step", [FILLING_STEP, b'INSERT INTO "notes" '], ids=["table", "index"])
@pytest.mark.parametrize("options", [(), ("--restart",)], ids=["continue", "restart"])
def test_table_that_is_named_like_a_shadow_table_is_imported(gap, tmp_path, step, options):
    again = interrupt_file(gap, tmp_path, "app.sql", NOTES, step)
    for done in (again(*options), again("--force", command="restore")):
        assert done.returncode == 0, done.stderr
    assert execute(gap, "SELECT v FROM notes WHERE notes MATCH 'tea'") == ["tea"]
    assert execute(gap, "SELECT name FROM sqlite_schema WHERE type = 'trigger'") == ["added"]


NOTES_OF_VIEW = """CREATE TABLE u (id INTEGER PRIMARY KEY, v); INSERT INTO u VALUES (1, 'tea');
CREATE VIEW notes_content AS SELECT id, v FROM u;
CREATE VIRTUAL TABLE notes USING fts5(v, content=notes_content, content_rowid=id);
INSERT INTO notes (notes) VALUES ('rebuild');
"""


@pytest.mark.parametrize("options", [(), ("--restart",)], ids=["continue", "restart"])
def test_view_that_is_named_like_a_shadow_table_is_imported(gap, tmp_path, options):
    again = interrupt_file(gap, tmp_path, "app.sql", NOTES_OF_VIEW, b'INSERT INTO "notes" ')
    for done in (again(*options), again("--force", command="restore")):
        assert done.returncode == 0, done.stderr
    assert execute(gap, "SELECT v FROM notes WHERE notes MATCH 'tea'") == ["tea"]


@pytest.mark.parametrize(
    ("write", "statuses", "is_saved"),
    [
        ("SELECT 1", [0], False),
        ("CREATE TABLE later (v)", [0], True),
        ("INSERT INTO u VALUES ('later')", [2, 0], True),
        ("ALTER TABLE u ADD COLUMN later", [0], True),
        ("DROP INDEX i", [2, 0], True),
    ],
    ids=["nothing", "table", "row", "column", "index"],
)
def test_forced_restore_keeps_nothing_that_others_wrote(gap, tmp_path, write, statuses, is_saved):
    execute(gap, "DROP TABLE t")
    dump = "CREATE TABLE u AS SELECT 'new' AS v; CREATE INDEX i ON u (v);"
    again = interrupt_file(gap, tmp_path, "app.sql", dump, b"CREATE INDEX")
    execute(gap, write)
    for status in statuses:
        assert again("--force", "--no-compare", command="restore").returncode == status
    assert execute(gap, "SELECT name FROM sqlite_schema") == ["u", "i"]
    assert execute(gap, "SELECT name FROM pragma_table_info('u')") == ["v"]
    assert execute(gap, "SELECT v FROM u") == ["new"]
    assert any(tmp_path.glob("app-before-restore-*.db")) == is_saved


@pytest.mark.parametrize("source", ["any", "leader"])
def test_backup_fails_unless_the_leader_confirms_that_it_leads(gap, tmp_path, source):
    # A leader runs this statement only while it holds the lease.
    gap.mark, gap.cuts = b"BEGIN", 1 << 30
    backup = ("backup", gap.address, "app", "-o", "app.db", "--patience", "1ms", "--from")
    assert run(tmp_path, *backup, source).returncode != 0
    assert gap.marks > 0
    assert not (tmp_path / "app.db").exists()
    assert "may lack acknowledged writes" in run(tmp_path, *backup, gap.address).stdout
