"""``dqlite shell`` without a terminal: order, errors, exit statuses, transactions."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import pytest

ENDLESS = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) SELECT "


def test_inputs_run_in_the_order_of_the_command_line(shell, tmp_path):
    (tmp_path / "a.sql").write_text("SELECT 'file';\n")
    (tmp_path / "b.sql").write_text("SELECT 'format'")
    done = shell(
        *("-e", "SELECT 1"),
        *("-i", "a.sql"),
        *("-e", "SELECT 2"),
        *("-f", "b.sql", "-i", "-"),
        stdin="SELECT 'stdin'",
    )
    assert (done.returncode, done.stdout) == (0, "1\nfile\n2\nformat\nstdin\n"), done.stderr


def test_statements_are_split_by_the_lexer(shell):
    script = """
        CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT); -- a comment; with a semicolon
        CREATE TABLE log (name);
        CREATE TRIGGER r AFTER INSERT ON t BEGIN
          INSERT INTO log VALUES (CASE new.id WHEN 1 THEN 'a;b' ELSE 'c' END);
        END;
        INSERT INTO t VALUES (1, 'x;y'), (2, 'z')
    """
    done = shell("-i", "-", "-e", "SELECT * FROM log; .tables", stdin=script)
    assert (done.returncode, done.stdout) == (0, "a;b\nc\nlog\nt\n"), done.stderr


def test_error_names_file_line_and_word(shell, tmp_path):
    (tmp_path / "a.sql").write_text("SELECT 1;\n\nSELECT *\n  FORM t;\nSELECT 2;\n")
    done = shell("-i", "a.sql")
    assert (done.returncode, done.stdout) == (1, "1\n")
    lines = done.stderr.splitlines()
    assert lines[0].startswith('dqlite: a.sql:4:3: near "FORM": syntax error')
    assert lines[1:] == ["    FORM t;", "    ^"]


def test_keep_going_continues_and_reports(shell):
    done = shell("--keep-going", "-i", "-", stdin="SELECT 1; SELECT x; SELECT 2;")
    assert (done.returncode, done.stdout) == (1, "1\n2\n")
    assert "stdin:1:18: no such column: x" in done.stderr


def test_open_transaction_is_rolled_back_and_reported(shell):
    done = shell("-i", "-", stdin="CREATE TABLE t (a); BEGIN; INSERT INTO t VALUES (1);")
    assert (done.returncode, "rolled back" in done.stderr) == (1, True)
    assert shell("-e", "SELECT count(*) FROM t").stdout == "0\n"


def test_statements_of_an_aborted_transaction_do_not_run_alone(shell):
    script = """
        CREATE TABLE t (a UNIQUE ON CONFLICT ROLLBACK);
        BEGIN;
        INSERT INTO t VALUES (1);
        INSERT INTO t VALUES (1);
        INSERT INTO t VALUES (2);
        COMMIT;
        INSERT INTO t VALUES (3);
    """
    done = shell("--keep-going", "-i", "-", stdin=script)
    assert done.returncode == 1
    assert "nothing was committed" in done.stderr
    assert shell("-e", "SELECT a FROM t").stdout == "3\n"


@pytest.mark.parametrize(
    ("args", "status", "text"),
    [
        (("-e", "SELECT 'x"), 1, "the text in quotes that begins here does not end"),
        (("-e", "CREATE TRIGGER t AFTER INSERT ON a BEGIN SELECT 1;"), 1, "the trigger that"),
        (("-e", "SELECT :id"), 1, "no value for :id"),
        (("--read-only", "-e", "CREATE TABLE t (a)"), 5, "--read-only"),
        (("--safe", "-e", "DELETE FROM t"), 5, "deletes all rows"),
        (("-e", ".tablesx"), 64, "did you mean .tables?"),
        (("-e", ".mode jsn"), 64, "modes: table, box"),
        (("-f", "jsn"), 64, "neither a format nor a file"),
        (("-i", "missing.sql"), 64, "cannot read missing.sql"),
        (("--cert", "x.pem"), 64, "needs --key"),
        (("--timeout", "soon"), 64, "not a valid duration"),
    ],
)
def test_exit_status_and_reason(shell, args, status, text):
    done = shell(*args)
    assert done.returncode == status, done.stderr
    assert text in done.stderr
    assert done.stdout == ""


def test_unknown_command_gets_a_suggestion(run):
    done = run("shel")
    assert done.returncode == 64
    assert "shell" in done.stderr


def test_unreachable_cluster_ends_with_each_reason(run, addresses):
    one, two = addresses(2)
    done = run("shell", f"{one},{two}", "app", "--timeout", "500ms", "-e", "SELECT 1")
    assert done.returncode == 3
    assert "within 0.5 s" in done.stderr
    for address in (one, two):
        assert f"{address}  " in done.stderr
    assert "refused" in done.stderr


def timeout_of(done):
    """Return the timeout that `.show` has printed."""
    (line,) = [line for line in done.stdout.splitlines() if line.split()[0] == "timeout:"]
    return line.split()[1]


@pytest.mark.parametrize(
    ("words", "example"),
    [
        ("shell --timeout 45", "45s"),
        ("export --patience 60", "60s"),
        ("backup -o backups --every 3600", "3600s"),
        ("cluster watch --interval 2", "2s"),
        ("archive -o archive --keep 30", "30d"),
        ("serve --offline-after 90", "90s"),
        ("serve --archive-keep 604800", "604800s"),
    ],
)
def test_flag_without_a_unit_is_refused(run, words, example):
    done = run(*words.split())
    assert done.returncode == 64
    assert f"needs a unit, such as {example}" in done.stderr


def test_timeout_in_the_form_of_go_dqlite_is_milliseconds(run, server):
    for timeout in "45000", "45s":
        done = run("-s", server.address, "--timeout", timeout, "app", ".show")
        assert (timeout_of(done), done.stderr) == ("45s", "")


@pytest.mark.parametrize(("value", "timeout"), [("45", "45s"), ("5m", "300s")])
def test_variable_without_a_unit_means_seconds(shell, environment, value, timeout):
    environment["DQLITE_TIMEOUT"] = value
    done = shell("-e", ".show")
    assert (timeout_of(done), done.stderr) == (timeout, "")


def test_timeout_of_the_url_overrides_the_variable(run, environment, url):
    environment["DQLITE_TIMEOUT"] = "9"
    done = run("shell", f"{url}?connect_timeout=20&timeout=30", "-e", ".show")
    assert timeout_of(done) == "30s"


def test_closed_pipe_ends_an_endless_result(environment, url):
    shell = [sys.executable, "-m", "dqlite", "shell", url, "-e", f"{ENDLESS} n FROM c"]
    with subprocess.Popen(shell, stdout=subprocess.PIPE, env=environment) as process:
        assert process.stdout
        assert process.stdout.readline() == b"1\n"
        process.stdout.close()
        assert process.wait(30) == 141


@pytest.mark.parametrize(
    "command",
    [("export", "--query", "SELECT 1", "--format", "csv"), ("cluster", "status", "--json")],
    ids=["export", "json"],
)
def test_closed_pipe_ends_a_command_without_a_message(environment, url, command):
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "wb") as closed:
        line = [sys.executable, "-m", "dqlite", *command, url]
        done = subprocess.run(
            line, stdout=closed, stderr=subprocess.PIPE, env=environment, timeout=50, check=False
        )
    assert (done.returncode, done.stderr) == (141, b"")


def test_ctrl_c_ends_the_statement(environment, url, busy, until):
    shell = [sys.executable, "-m", "dqlite", "shell", url, "-e", f"{ENDLESS} count(*) FROM c"]
    with subprocess.Popen(shell, stderr=subprocess.PIPE, env=environment) as process:
        until(lambda: busy.computes(0.2))
        process.send_signal(signal.SIGINT)
        assert process.wait(30) == 130


def test_watch_prints_each_new_result_until_ctrl_c(environment, url, conn):
    conn.executescript("CREATE TABLE t (a); INSERT INTO t VALUES (0)")
    shell = [sys.executable, "-m", "dqlite", "shell", url, "-e", ".watch SELECT a FROM t"]
    with subprocess.Popen(shell, stdout=subprocess.PIPE, env=environment) as process:
        for number in range(3):
            assert process.stdout.readline() == b"%d\n" % number
            conn.execute("UPDATE t SET a = min(a + 1, 2)")
        process.send_signal(signal.SIGINT)
        assert process.stdout.read() == b""
        assert process.wait(30) == 0


def test_parameters_are_bound(shell):
    done = shell("-p", "n=20", "-p", "s='7'", "-e", "SELECT :n + 1, typeof(@s), typeof($n)")
    assert done.stdout == "21\ttext\tinteger\n"


@pytest.mark.long
def test_rows_are_streamed(shell, tmp_path):
    """40 MB of text in a process that never needs as much."""
    (tmp_path / "measure.py").write_text(
        "import resource, subprocess, sys\n"
        "subprocess.run(sys.argv[1:], check=True, stdout=subprocess.DEVNULL)\n"
        "print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)\n"
    )
    command = shell("-e", ".show").args[:5]

    def peak_kib(mode, count):
        measure = [sys.executable, str(tmp_path / "measure.py"), *command, "--mode", mode]
        rows = f"{ENDLESS} n, hex(randomblob(1000)) FROM c LIMIT {count}"
        return int(subprocess.check_output([*measure, "-e", rows], timeout=50))

    for mode in ("csv", "json", "table"):
        # The pages of the executable count, too, so one row is the base.
        assert peak_kib(mode, 20_000) - peak_kib(mode, 1) < 5000, mode
