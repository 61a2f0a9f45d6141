"""`RetryMiddleware`; the checks are in `project/retried.py`."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import dqlite
from dqlite.testing import Cluster, free_addresses

PROGRAM = Path(__file__).parent / "project" / "retried.py"


@pytest.mark.parametrize("mode", ["CONCURRENT", "DEFERRED"])
def test_request_runs_again_only_if_it_has_committed_nothing(tmp_path: Path, mode: str) -> None:
    (address,) = free_addresses(1)
    with dqlite.Node(address, tmp_path, busy_timeout_ms=0):
        command = [sys.executable, str(PROGRAM), address, mode]
        done = subprocess.run(command, capture_output=True, text=True, timeout=50, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.cluster
@pytest.mark.parametrize("way", ["middleware", "run_atomic"])
@pytest.mark.parametrize("arrives", [True, False], ids=["committed", "absent"])
def test_failover_during_the_commit_needs_no_token(
    trio: Cluster, failing_relay: Any, way: str, arrives: bool
) -> None:
    with dqlite.connect(trio.url("marks")) as conn:
        conn.executescript("DROP TABLE IF EXISTS marks; CREATE TABLE marks (x)")
        failing_relay.lose(b"COMMIT", arrives=arrives)
        program = PROGRAM.with_name("failed_over.py")
        command = [sys.executable, str(program), way]
        env = os.environ | {"DQLITE_URL": failing_relay.url("marks")}
        done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)

        assert done.stdout == ("1\n" if arrives else "2\n"), done.stderr
        assert conn.fetchval("SELECT count(*) FROM marks") == 1
