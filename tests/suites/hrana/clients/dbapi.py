"""Uses the DB-API package that the first argument names."""

# ruff: noqa: PLR2004, S101, S310

import os
import sys
from importlib import import_module
from urllib.parse import urljoin
from urllib.request import urlopen

import pytest

url, token = os.environ["DATABASE_URL"], os.environ["DATABASE_TOKEN"]
conn = import_module(sys.argv[1]).connect(url.removesuffix("/"), auth_token=token)

conn.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, data BLOB)")
assert conn.execute("INSERT INTO t VALUES (7, ?, ?)", ("é", b"\0\xff")).lastrowid == 7
conn.commit()
assert [row[1] for row in conn.execute("PRAGMA table_info(t)").fetchall()] == ["id", "name", "data"]

# A program that catches the errors of a lost transaction commits none of it.
conn.execute("INSERT INTO t (id) VALUES (8)")
urlopen(urljoin(url, "/fail-over"), b"").close()
for number in 9, 10:
    with pytest.raises(Exception, match="had no effect"):
        conn.execute("INSERT INTO t (id) VALUES (?)", (number,))
with pytest.raises(Exception, match="had no effect"):
    conn.commit()
conn.rollback()

assert list(map(tuple, conn.execute("SELECT * FROM t").fetchall())) == [(7, "é", b"\0\xff")]
conn.close()
print("passed")
