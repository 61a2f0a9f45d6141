"""The executable is complete: it exports nothing, and needs only the C library."""

from __future__ import annotations

import json
import re
import subprocess

from installation import check_linking

import dqlite
from dqlite.node import EXECUTABLE

FEATURES = """
    ENABLE_DBSTAT_VTAB ENABLE_FTS3 ENABLE_FTS4 ENABLE_FTS5 ENABLE_MATH_FUNCTIONS ENABLE_PERCENTILE
    ENABLE_RTREE ENABLE_UPDATE_DELETE_LIMIT LIKE_DOESNT_MATCH_BLOBS MAX_VARIABLE_NUMBER=250000
    SOUNDEX THREADSAFE=1
"""


def run(*arguments):
    return subprocess.run([EXECUTABLE, *arguments], capture_output=True, check=True, text=True)


def test_no_exports_and_no_libraries():
    check_linking(EXECUTABLE)


def test_sqlite_has_the_features_of_debian(conn):
    options = {option for (option,) in conn.execute("PRAGMA compile_options")}
    assert set(FEATURES.split()) <= options
    assert conn.fetchval('SELECT "a string"') == "a string"


def test_version_and_status_name_the_same_build(server):
    printed = run("--version").stdout
    found = re.fullmatch(r"dqlite (\S+) \(build ([0-9a-f]{12})\)\n", printed)
    assert found, printed
    version, build = found.groups()
    assert version == dqlite.__version__

    node = server.status()["node"]
    (member,) = json.loads(run("cluster", "status", server.address, "--json").stdout)["members"]
    for described in node, member:
        assert (described["version"], described["build"]) == (version, build)
    assert f"  {version} ({build})  " in run("cluster", "status", server.address).stdout
