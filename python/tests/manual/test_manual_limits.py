"""The size limits in the manual are those of the product: each is reached, and not exceeded."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import dqlite

ROOT = Path(__file__).parents[3]


def documented(what):
    """The first number in the row with this beginning. MiB are converted to bytes."""
    text = (ROOT / "docs/limits.md").read_text()
    row = re.search(rf"^\| {what}[^|]*\| ([\d,]+)( MiB)?", text, re.MULTILINE)
    assert row is not None, f"limits.md has no row {what!r}"
    return int(row[1].replace(",", "")) << (20 if row[2] else 0)


def fetch(server, sql, *values, database="limits"):
    with server.connect(database) as conn:
        return conn.fetchval(sql, *values)


# Each returns 1 for a size within the limit.
ATTEMPTS = {
    "parameters per statement, Python": lambda node, n: fetch(node, f"SELECT ?{n}", [1] * n),
    "columns": lambda node, n: fetch(node, "SELECT " + ",".join("1" * n)),
    "SQL text": lambda node, n: fetch(node, "SELECT 1".ljust(n)),
    "database name": lambda node, n: fetch(node, "SELECT 1", database="a" * n),
    "string or blob": lambda node, n: fetch(node, "SELECT length(zeroblob(?)) > 0", n),
}


@pytest.mark.parametrize("what", ATTEMPTS)
def test_python_reaches_the_limit_and_no_more(server, what):
    limit = documented(what)
    assert ATTEMPTS[what](server, limit) == 1
    with pytest.raises(dqlite.DatabaseError, match=r"more than|too many|too long|too big|name"):
        ATTEMPTS[what](server, limit + 1)


def test_frame_limit_is_the_default_of_connections(server):
    limit = documented("request or response frame")
    with pytest.raises(dqlite.DataError, match=f"exceeds the limit of {limit}$"):
        fetch(server, "SELECT length(?)", bytes(limit))


def test_cluster_option_takes_so_many_nodes(tmp_path):
    addresses = [f"127.0.0.1:{port}" for port in range(1, documented("nodes in") + 2)]
    dqlite.Node(addresses[0], tmp_path, cluster=addresses[:-1]).close()
    with pytest.raises(dqlite.NodeConfigError):
        dqlite.Node(addresses[0], tmp_path, cluster=addresses)


@pytest.mark.parametrize(
    ("what", "file", "pattern"),
    [
        ("transaction", "dqlite-store/src/commit/transaction.rs", "MAX_TRANSACTION_BYTES: u64 ="),
        ("prepared statements", "dqlite-node/src/session/statements.rs", "MAX_PREPARED: usize ="),
    ],
)
def test_limit_that_python_cannot_try_cheaply_is_the_constant(what, file, pattern):
    source = (ROOT / "crates" / file).read_text()
    constant = re.search(rf"{pattern} \(?([\d_]+)( << 20)?", source)
    assert documented(what) == int(constant[1]) << (20 if constant[2] else 0)
