"""Django's migrations and timeouts; the checks are in `project/migrating.py`."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import dqlite

PROGRAM = Path(__file__).parent / "project" / "migrating.py"


def test_migration_has_no_default_timeout_and_keeps_its_first_error(addresses, tmp_path):
    (address,) = addresses(1)
    with dqlite.Node(address, tmp_path, statement_timeout=2):
        command = [sys.executable, str(PROGRAM), address]
        done = subprocess.run(command, capture_output=True, text=True, timeout=50, check=False)
    assert done.returncode == 0, done.stderr
