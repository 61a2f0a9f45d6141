"""Stopped nodes whose disk fails to read a file."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

import dqlite

pytestmark = pytest.mark.needs("cc")

FAILING_READS = r"""
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int fails(int fd) {
    char link[64], path[4096] = {0};
    const char *prefix = getenv("UNREADABLE");
    sprintf(link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) < 0 || strncmp(path, prefix, strlen(prefix)))
        return 0;
    errno = EIO;
    return 1;
}

ssize_t read(int fd, void *to, size_t n) {
    return fails(fd) ? -1 : syscall(SYS_read, fd, to, n);
}

ssize_t pread64(int fd, void *to, size_t n, off64_t at) {
    return fails(fd) ? -1 : syscall(SYS_pread64, fd, to, n, at);
}

ssize_t copy_file_range(int fd, off64_t *at, int to, off64_t *to_at, size_t n, unsigned flags) {
    return fails(fd) ? -1 : syscall(SYS_copy_file_range, fd, at, to, to_at, n, flags);
}
"""
"""Fails each read of the files whose path begins with $UNREADABLE."""

OPTIONS = {
    "page_file_threshold_bytes": 1 << 20,
    "snapshot_threshold": 4,
    "snapshot_trailing": 4,
    "restart": "never",
}


@pytest.fixture(scope="module")
def unreadable(tmp_path_factory):
    """Return a function that makes the environment in which a path cannot be read."""
    library = tmp_path_factory.mktemp("reads") / "reads.so"
    compile_library = ["cc", "-shared", "-fPIC", "-xc", "-o", library, "-"]
    subprocess.run(compile_library, input=FAILING_READS, text=True, check=True)
    return lambda path: {"LD_PRELOAD": str(library), "UNREADABLE": str(path)}


@pytest.fixture
def stopped(tmp_path, addresses, until):
    """A stopped node whose table `t` lies only in the page file."""
    directory = tmp_path.resolve() / "node"
    node = dqlite.Node(*addresses(1), directory, **OPTIONS)
    with node, node.connect("app") as conn:
        conn.execute("create table t as select randomblob(2000000) as v")
        conn.execute("create table u (v)")
    first_segments = list(directory.glob("0000*"))

    def has_shortened_log():
        conn.execute("insert into u values (1)")
        return not any(segment.exists() for segment in first_segments)

    node = dqlite.Node(node.address, directory, **OPTIONS)
    with node, node.connect("app") as conn:
        until(has_shortened_log)
    return node


def command(environment, *words):
    words = [sys.executable, "-m", "dqlite", *words]
    environment = os.environ | environment
    return subprocess.run(
        words, env=environment, capture_output=True, text=True, timeout=120, check=False
    )


@pytest.mark.parametrize("files", ["0000", "snapshot-"])
def test_unreadable_log_or_snapshot_names_the_way_out(stopped, unreadable, files):
    environment = unreadable(Path(stopped.data_dir, files))
    node = dqlite.Node(stopped.address, stopped.data_dir, env=environment, **OPTIONS)
    with pytest.raises(dqlite.Error, match=r"replace this node.*ddrescue"):
        node.start()

    for tool in "doctor", "recover":
        assert command(environment, tool, stopped.data_dir).stderr.count("ddrescue") == 1


def test_salvage_keeps_a_page_file_of_which_nothing_can_be_read(stopped, unreadable):
    environment = unreadable(Path(stopped.data_dir, "pages"))
    recovery = command(environment, "recover", stopped.data_dir, "--salvage", "--apply")
    assert recovery.returncode != 0
    assert "no part of the file can be read" in recovery.stderr

    node = dqlite.Node(stopped.address, stopped.data_dir, **OPTIONS)
    with node, node.connect("app") as conn:
        assert conn.fetchval("select length(hex(v)) from t") == 4_000_000
