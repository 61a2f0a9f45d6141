"""``dqlite shell`` on a terminal."""

from __future__ import annotations

import os
import re
import signal
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pexpect
import pytest

import dqlite

ENDLESS = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) SELECT count(*) FROM c;"
# New Python versions warn about it; the child only starts the shell.
pytestmark = pytest.mark.filterwarnings("ignore:.*forkpty:DeprecationWarning")

Start = Callable[..., pexpect.spawn]


@pytest.fixture
def start(environment: dict[str, str], tmp_path: Path) -> Iterator[Start]:
    """Start a shell in a pseudo-terminal without colors."""
    started = []

    def start(*args: str, **variables: str) -> pexpect.spawn:
        plain = {"NO_COLOR": "1", "TERM": "xterm", "PYTHONPATH": str(Path(__file__).parents[2])}
        child = pexpect.spawn(
            sys.executable,
            ["-m", "dqlite", "shell", *args],
            env={**environment, **plain, **variables},
            cwd=tmp_path,
            encoding="utf-8",
            timeout=45,
            dimensions=(40, 120),
        )
        started.append(child)
        return child

    yield start
    for child in started:
        child.close(force=True)


def prompt(database: str, mark: str = "") -> str:
    return re.escape(database) + r"@\S+:\d+" + re.escape(mark) + "> "


@pytest.fixture
def terminal(start: Start, url: str, database: str) -> pexpect.spawn:
    child = start(url)
    child.expect(prompt(database))
    return child


def test_results_are_tables_with_a_summary(terminal, database):
    terminal.sendline("SELECT 1 AS one, NULL AS two;")
    terminal.expect_exact("| one | two  |")
    terminal.expect_exact("| 1   | NULL |")
    terminal.expect(r"\(1 row, [\d.]+ ms: server [\d.]+, network [\d.]+\)")
    terminal.expect(prompt(database))
    terminal.sendline(".quit")
    terminal.expect(pexpect.EOF)
    terminal.close()
    assert terminal.exitstatus == 0


def test_statement_may_have_several_lines(terminal, database):
    terminal.sendline("SELECT 'a;")
    terminal.expect_exact("' is open")
    terminal.sendline("b' AS")
    terminal.sendline("text;")
    terminal.expect_exact(r"| a;\nb |")
    terminal.expect(prompt(database))


def test_tables_and_columns_are_completed(terminal, database):
    terminal.sendline("CREATE TABLE wonderful (marvellous INTEGER);")
    terminal.expect("ms")
    terminal.expect(prompt(database))
    terminal.send("SELECT marv\t")
    terminal.send(" FROM wond\t")
    terminal.expect_exact("FROM wonderful")
    terminal.send(" WHERE marv\t")
    terminal.expect_exact("marvellous")
    terminal.sendline(" > 0 OR 1;")
    terminal.expect(r"\(0 rows")


def test_files_are_completed(terminal, tmp_path):
    (tmp_path / "some_script.sql").write_text("SELECT 'from ' || 'file';")
    terminal.sendline(".read some_s\t")
    terminal.expect_exact("from file")


def test_history_outlives_the_shell(start, url, database, tmp_path):
    first = start(url)
    first.expect(prompt(database))
    first.sendline("SELECT 'remember ' || 'me';")
    first.expect_exact("remember me")
    first.expect(prompt(database))
    first.sendline(" SELECT 'not kept';")
    first.expect_exact("| not kept")
    first.expect(prompt(database))
    first.sendeof()
    first.expect(pexpect.EOF)
    history = tmp_path / "state/dqlite/history"
    assert history.stat().st_mode & 0o777 == 0o600
    assert "not kept" not in history.read_text()
    second = start(url)
    second.expect(prompt(database))
    second.send("\x1b[A")
    second.expect_exact("SELECT 'remember ' || 'me';")
    second.sendline("")
    second.expect_exact("remember me")


def test_ctrl_c_ends_the_statement_and_not_the_shell(terminal, database, busy, until):
    terminal.sendline(ENDLESS)
    until(lambda: busy.computes(0.2))
    terminal.sendintr()
    terminal.expect_exact("error: interrupted")
    terminal.expect(prompt(database))
    terminal.send("SELECT 'half a line")
    terminal.sendintr()
    terminal.expect(prompt(database))
    terminal.sendline("SELECT 6 * 7;")
    terminal.expect_exact("| 42")


def test_long_statement_shows_its_progress(terminal, conn, database):
    conn.execute("CREATE TABLE t (x)")
    terminal.sendline("BEGIN; INSERT INTO t VALUES (zeroblob(4000000));")
    terminal.expect(prompt(database, "*"))

    terminal.sendline(f"INSERT INTO t {ENDLESS}")
    terminal.expect(r"\d+ s: 3 MiB written")
    terminal.sendintr()
    terminal.expect_exact("\r\x1b[Kerror: interrupted; the transaction was rolled back")


def test_ctrl_c_in_a_commit_reports_its_real_outcome(start, addresses, tmp_path):
    (address,) = addresses(1)
    with dqlite.Node(address, tmp_path / "node") as node, node.connect("app") as conn:
        conn.execute("CREATE TABLE t (x)")
        terminal = start(f"{address}/app")
        terminal.expect(prompt("app"))
        terminal.sendline("BEGIN; INSERT INTO t VALUES (1);")
        terminal.expect(prompt("app", "*"))

        os.kill(node.pid, signal.SIGSTOP)
        try:
            terminal.sendline("COMMIT;")
            terminal.expect(r"\d+ s: running")
            terminal.sendintr()
            time.sleep(0.5)
        finally:
            os.kill(node.pid, signal.SIGCONT)

        # The node may choose either outcome.
        outcome = terminal.expect(["interrupted(?! too late).*\n", "has taken effect"])
        assert "may have" not in terminal.after
        assert conn.fetchval("SELECT count(*) FROM t") == outcome


def test_transaction_shows_in_the_prompt(terminal, database):
    terminal.sendline("BEGIN;")
    terminal.expect(prompt(database, "*"))
    terminal.sendeof()
    terminal.expect_exact("a transaction is open")
    terminal.sendline("ROLLBACK;")
    terminal.expect(prompt(database))


def test_dangerous_statement_is_confirmed(terminal, database):
    terminal.sendline("CREATE TABLE t AS SELECT 1 AS a;")
    terminal.expect("ms")
    terminal.expect(prompt(database))
    terminal.sendline("DELETE FROM t;")
    terminal.expect_exact("Run it? [y/N]")
    terminal.sendline("n")
    terminal.expect_exact("not run")
    terminal.sendline("DELETE FROM t;")
    terminal.expect_exact("Run it? [y/N]")
    terminal.sendline("y")
    terminal.expect_exact("1 row changed")


def test_removal_of_a_voter_is_confirmed(terminal, server):
    terminal.sendline(f".remove {server.address}")
    terminal.expect_exact("Run it? [y/N]")
    terminal.sendline("n")
    terminal.expect_exact("nothing was changed")


def test_data_does_not_command_the_terminal(terminal, database):
    for mode in ("table", "csv", "line", "quote", "json"):
        terminal.sendline(f".mode {mode}")
        terminal.sendline("SELECT 'x' || char(27) || ']0;title' || char(7) || char(155) AS a;")
        terminal.expect("title")
        terminal.expect("ms")
        assert "\x1b]0;" not in terminal.before
        assert "\x07" not in terminal.before
        assert "\x9b" not in terminal.before


def test_long_result_is_paged(start, url, database):
    child = start(url, PAGER="sed 's/^/paged: /'")
    child.expect(prompt(database))
    child.sendline("SELECT 'short';")
    child.expect_exact("\n| short")
    child.sendline("SELECT * FROM json_each('[" + ",".join(["1"] * 60) + "]');")
    child.expect_exact("paged: | 59")


@pytest.mark.cluster
def test_completion_leaves_the_loss_of_a_table_to_the_next_statement(start, trio, database):
    child = start(trio.url(database))
    child.expect(prompt(database))
    child.sendline("CREATE TABLE t AS SELECT 1 AS a; CREATE TEMP TABLE t (a); SELECT 40 + 2;")
    child.expect_exact("| 42")
    child.expect(prompt(database))
    trio.flip_leader()

    child.sendline(".print completion reads the tables after a command")
    child.sendline("DELETE FROM t WHERE a = 1;")
    assert child.expect_exact(["temporary objects", "1 row changed"]) == 0
    child.sendline("SELECT 'rows', count(*) FROM t;")
    child.expect(r"rows\s+\|\s+1")


@pytest.mark.cluster
def test_failover_costs_one_line(start, own_trio, until):
    def kill_leader():
        # A write that still reaches the dying process has an unknown outcome.
        leader = own_trio.wait_for_leader()
        pid = leader.pid
        own_trio.kill(leader)
        until(lambda: leader.pid != pid)

    hosts = ",".join(node.address for node in own_trio.nodes)
    child = start(hosts, "app")
    child.expect(prompt("app"))
    child.sendline("CREATE TABLE t (a); INSERT INTO t VALUES (1);")
    child.expect_exact("1 row changed")
    child.expect(prompt("app"))
    kill_leader()
    child.sendline("INSERT INTO t VALUES (2);")
    child.expect(r"leader is now \S+ \(\d+\.\d s without\)")
    child.expect_exact("1 row changed")
    child.expect(prompt("app"))
    for node in own_trio.nodes:
        node.wait_ready(30, survives=1)
    child.sendline("BEGIN; INSERT INTO t VALUES (3);")
    child.expect(prompt("app", "*"))
    kill_leader()
    child.sendline("INSERT INTO t VALUES (4);")
    child.expect_exact("the transaction is lost: nothing of it was committed")
    child.expect(r"app@\S+> ")
    child.sendline("SELECT 'rows', count(*) FROM t;")
    child.expect(r"rows\s+\|\s+2")


def test_configuration_has_profiles_and_settings(start, run, url, database, tmp_path):
    config = tmp_path / ".config/dqlite/config.toml"
    config.parent.mkdir(parents=True)
    settings = 'mode = "line"\ntimer = false\nrun = [".null nothing"]'
    config.write_text(f'[profile.work]\nurl = "{url}"\n[shell]\n{settings}\n')
    child = start("@work")
    child.expect(prompt(database))
    child.sendline("SELECT 1 AS one, NULL AS two;")
    child.expect_exact("one = 1")
    child.expect_exact("two = nothing")
    child.expect_exact("(1 row)")
    # Scripts take the profile, and not the taste of the user.
    assert run("shell", "@work", "-e", "SELECT 1, NULL").stdout == "1\t\n"
    done = run("shell", "@home", "-e", "SELECT 1")
    assert (done.returncode, done.stderr) == (64, "dqlite: no profile home; there are work\n")


def test_colors_can_be_chosen(start, url, database):
    child = start(url, "--color", "always")
    child.expect(prompt(database))
    child.send("SELECT 1")
    child.expect_exact("\x1b[1;34mSELECT")
