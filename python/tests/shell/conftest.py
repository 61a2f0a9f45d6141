"""Fixtures: ``dqlite shell`` as a process on a real node."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

Run = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture
def environment(tmp_path: Path) -> dict[str, str]:
    """Variables without settings of the user."""
    kept = {k: v for k, v in os.environ.items() if not k.startswith("DQLITE_") or k in KEPT}
    return {**kept, "HOME": str(tmp_path), "XDG_STATE_HOME": str(tmp_path / "state"), "LANG": "C"}


KEPT = {"DQLITE_EXECUTABLE"}


@pytest.fixture
def run(environment: dict[str, str], tmp_path: Path) -> Run:
    """Run the command `dqlite` and return its output."""

    def run(*args: str, stdin: str | bytes = "") -> subprocess.CompletedProcess[str]:
        done = subprocess.run(
            [sys.executable, "-m", "dqlite", *args],
            input=stdin.encode() if isinstance(stdin, str) else stdin,
            capture_output=True,
            env={**environment, "PYTHONPATH": str(Path(__file__).parents[2])},
            cwd=tmp_path,
            timeout=50,
            check=False,
        )
        text = [stream.decode(errors="surrogateescape") for stream in (done.stdout, done.stderr)]
        return subprocess.CompletedProcess(done.args, done.returncode, *text)

    return run


@pytest.fixture
def shell(run: Run, url: str) -> Run:
    """Run `dqlite shell` on an empty database."""
    return lambda *args, stdin="": run("shell", url, *args, stdin=stdin)
