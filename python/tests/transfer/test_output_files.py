"""The paths to which commands write."""

from __future__ import annotations

import os
import subprocess

import pytest

from dqlite._node.diagnostics import executable

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize("command", [["export", "--query", "SELECT 1"], ["backup"]])
def test_force_replaces_no_pipe_or_device(url, conn, tmp_path, command):
    conn.execute("CREATE TABLE t (v)")
    pipe = tmp_path / "pipe.csv"
    os.mkfifo(pipe)

    words = [executable(), *command, url, "--output", pipe, "--force"]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert "name a regular file" in done.stderr
    assert pipe.is_fifo()


@pytest.mark.parametrize("name", ["", "missing/", "missing/.", "x" * 300], ids=len)
def test_export_to_an_unusable_name_does_not_run_its_query(url, conn, tmp_path, name):
    conn.execute("CREATE TABLE t AS SELECT 1 AS v")
    words = [executable(), "export", url, "--query", "DELETE FROM t RETURNING v", "--format=csv"]
    words += ["--force", "--output", f"{tmp_path}/{name}"]

    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert "name a file in it" in done.stderr or "too long" in done.stderr
    assert conn.fetchval("SELECT count(*) FROM t") == 1
