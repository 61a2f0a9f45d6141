"""Unmodified clients of libSQL and Turso work through a balancer, also across a failover.

`HRANA_PACKAGES` names the folder that has `node_modules`.
"""

# ruff: noqa: S101

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).parent
MANUAL = (HERE.parents[2] / "docs" / "http.md").read_text()


@pytest.fixture
def run(access, tmp_path):
    """Return a function that runs a command beside the programs and their packages."""
    folder = shutil.copytree(HERE / "clients", tmp_path / "clients")
    (folder / "node_modules").symlink_to(Path(os.environ["HRANA_PACKAGES"]) / "node_modules")
    environment = os.environ | dict(zip(["DATABASE_URL", "DATABASE_TOKEN"], access, strict=True))

    def run(*command, given=None):
        options = {"cwd": folder, "env": environment, "input": given, "timeout": 300}
        return subprocess.check_output(command, text=True, **options)

    return run


def example(language):
    """Return the first example of the manual in this language that uses the token."""
    blocks = re.findall(rf"^```{language}\n(.*?)^```", MANUAL, re.DOTALL | re.MULTILINE)
    return next(block for block in blocks if "DATABASE_TOKEN" in block)


@pytest.mark.parametrize(
    "program",
    [
        "libsql",
        "drizzle",
        *(
            pytest.param(name, marks=pytest.mark.full)
            for name in ["drizzle-kit", "kysely", "prisma", "serverless"]
        ),
    ],
)
def test_javascript(run, program):
    """Each program ends with an error unless all its assertions hold."""
    assert run("node", f"{program}.mjs").endswith("passed\n")


def test_typescript_example_of_the_manual(run):
    """It has no annotations, so each version of Node runs it."""
    printed = run("node", "--input-type=module", given=example("ts"))
    assert printed == "[ { id: 1, name: 'Ada', balance: 70 } ]\n"


def test_curl_example_of_the_manual(run):
    """The manual shows the same row."""
    (result,) = json.loads(run("sh", "-c", example("sh")))["results"]
    assert result["response"]["result"]["rows"] == [[{"type": "integer", "value": "42"}]]


@pytest.mark.full
@pytest.mark.parametrize("package", ["libsql", "turso_serverless"])
def test_python(run, package):
    """`libsql` keeps the GIL while it waits, so it cannot share a process with the balancer."""
    assert run(sys.executable, "dbapi.py", package).endswith("passed\n")
