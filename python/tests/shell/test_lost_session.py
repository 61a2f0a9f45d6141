"""A script whose session ends never runs a part of a transaction on its own."""

import threading

import pytest


@pytest.fixture
def script(run, relay, conn, database):
    """Runs a script behind the relay, on a database with the table `t`."""
    conn.execute("CREATE TABLE t (a)")
    return lambda text: run("shell", relay.url(database), "--keep-going", "-i", "-", stdin=text)


def test_transaction_does_not_run_after_its_begin_has_failed(script, relay, conn):
    relay.lose(b"BEGIN", arrives=False)
    done = script("CREATE TEMP TABLE own (a); BEGIN; INSERT INTO t VALUES (1); ROLLBACK;")
    assert (done.returncode, "not run" in done.stderr) == (1, True), done.stderr
    assert conn.fetch("SELECT * FROM t") == []


def test_loss_after_an_inner_release_does_not_end_the_transaction(script, relay, conn):
    relay.lose(b"SELECT 'lost'", arrives=False)
    done = script("BEGIN; SAVEPOINT s; RELEASE s; SELECT 'lost'; INSERT INTO t VALUES (1); COMMIT;")
    assert (done.returncode, "nothing was committed" in done.stderr) == (1, True), done.stderr
    assert conn.fetch("SELECT * FROM t") == []


def test_release_without_an_answer_may_have_committed(script, relay, conn, until):
    relay.hides_capabilities = True
    relay.lose(b"RELEASE", arrives=True)
    done = script("SAVEPOINT s; INSERT INTO t VALUES (1); RELEASE s;")
    until(lambda: conn.fetch("SELECT * FROM t"))
    assert done.returncode != 0
    assert "nothing of it was committed" not in done.stderr


def test_transaction_does_not_run_after_its_begin_has_found_the_database_locked(script, conn):
    with conn.transaction():
        done = script("PRAGMA busy_timeout = 0; BEGIN IMMEDIATE; SELECT 'inside'; ROLLBACK;")
    assert (done.returncode, "inside" in done.stdout) == (1, False), done.stderr


def test_session_after_an_unanswered_query_has_the_pragmas(run, relay, database):
    ended = threading.Event()
    relay.before_loss = lambda: ended.wait(60)
    relay.lose(b"stalled", arrives=False)

    text = "PRAGMA foreign_keys = OFF; SELECT 'stalled'; PRAGMA foreign_keys;"
    words = ("--keep-going", "--timeout", "2s", "-i", "-")
    try:
        done = run("shell", relay.url(database), *words, stdin=text)
    finally:
        ended.set()
    assert (done.returncode != 0, done.stdout) == (True, "0\n"), done.stderr
