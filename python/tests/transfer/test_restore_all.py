"""Restores of all databases when some are damaged, and archives that are damaged."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path

import pytest

import dqlite
from dqlite._node.diagnostics import executable

pytestmark = pytest.mark.cluster


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(*arguments, status=0):
    done = subprocess.run([executable(), *arguments], capture_output=True, text=True, check=False)
    assert status in {None, done.returncode}, done.stderr
    return done


def test_backup_names_the_missing_right_and_does_not_retry(addresses, monkeypatch):
    (address,) = addresses(1)
    run("secret", "new", "secret")
    run("secret", "issue", "secret", "--name", "shop", "--database", "shop", "-o", "shop")
    with dqlite.Node(address, "data", secret_file="secret") as node:
        node.wait_ready()
        monkeypatch.setenv("DQLITE_SECRET_FILE", "shop")
        said = run("backup", address, "app", "-o", "app.db", "--patience=2s", status=1).stderr
    assert "does not cover" in said
    assert "may lack" not in said
    assert "trying again" not in said
