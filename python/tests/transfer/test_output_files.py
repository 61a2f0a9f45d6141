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
