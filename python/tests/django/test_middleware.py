"""`RetryMiddleware`; the checks are in `project/retried.py`."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import dqlite
from dqlite.testing import free_addresses

PROGRAM = Path(__file__).parent / "project" / "retried.py"


@pytest.mark.parametrize("mode", ["CONCURRENT", "DEFERRED"])
def test_request_runs_again_only_if_it_has_committed_nothing(tmp_path: Path, mode: str) -> None:
    (address,) = free_addresses(1)
    with dqlite.Node(address, tmp_path, busy_timeout_ms=0):
        command = [sys.executable, str(PROGRAM), address, mode]
        done = subprocess.run(command, capture_output=True, text=True, timeout=50, check=False)
    assert done.returncode == 0, done.stderr
