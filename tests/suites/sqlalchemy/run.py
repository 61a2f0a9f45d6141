"""Run SQLAlchemy's dialect suite with one node.

Usage: run.py [--variants NAME,...] [arguments of pytest]. It tests the SQLAlchemy version that
Python imports, by default in all variants. The last line of each is the summary of pytest.
The variable DQLITE_SUITE_MODE sets the session mode, or the level ``read_committed``.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import sqlalchemy

import dqlite
from dqlite.testing import free_addresses

HERE = Path(__file__).parent

VARIANTS = {
    "sqlite": "sqlite+dqlite",
    "sqlite-aio": "sqlite+dqlite_aio",
    "dqlite": "dqlite",
    "dqlite-aio": "dqlite+aio",
}


def main() -> int:
    """Start a node, run the suite once for each variant, stop the node."""
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--variants", default=",".join(VARIANTS), help="default: %(default)s")
    given, arguments = parser.parse_known_args()
    chosen = given.variants.split(",")
    if unknown := [name for name in chosen if name not in VARIANTS]:
        parser.error(f"unknown variant {unknown[0]!r}; known are {', '.join(VARIANTS)}")
    (address,) = free_addresses(1)
    mode = os.environ.get("DQLITE_SUITE_MODE")
    option = "isolation_level" if mode == "read_committed" else "session_mode"
    query = f"?{option}={mode.lower()}" if mode else ""
    status = 0
    with (
        tempfile.TemporaryDirectory(prefix="dqlite-suite-") as directory,
        dqlite.Node(address, directory) as node,
    ):
        node.wait_ready(30)
        for number, name in enumerate(chosen):
            print(f"== {name}, SQLAlchemy {sqlalchemy.__version__}", flush=True)
            status |= run(f"{VARIANTS[name]}://{address}/suite{number}{query}", arguments)
    return status


def run(url: str, arguments: list[str]) -> int:
    """Run the suite over one driver; return pytest's exit status."""
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-c",
        str(HERE / "setup.cfg"),
        "--rootdir",
        str(HERE),
    ]
    command += ["--dburi", url, "-p", "no:cacheprovider", "-q", *arguments, str(HERE)]
    environment = {**os.environ, "PYTHONPATH": f"{HERE}:{os.environ.get('PYTHONPATH', '')}"}
    return subprocess.run(command, env=environment, cwd=HERE, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
