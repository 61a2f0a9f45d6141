"""Nodes whose disk fails to read a file."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

import dqlite

pytestmark = [pytest.mark.needs("cc"), pytest.mark.long]

FAILING_READS = r"""
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int fails(int fd, off64_t at, size_t n) {
    char link[64], path[4096] = {0};
    const char *prefix = getenv("UNREADABLE"), *outage = getenv("ONLY_WHILE");
    const char *cached = getenv("CACHED"), *sector = getenv("BAD_SECTOR");
    sprintf(link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) < 0)
        return 0;

    int is_bad = sector && strstr(path, "/pages") && at >= 0 && at <= atol(sector)
        && atol(sector) < at + (off64_t) n;
    int is_out = !strncmp(path, prefix, strlen(prefix)) && !(outage && access(outage, F_OK));
    int is_cached = cached && at == atol(cached) && n <= 4096
        && !(getenv("DIRECT_IO") && fcntl(fd, F_GETFL) & O_DIRECT);
    if (!is_bad && (!is_out || is_cached))
        return 0;
    errno = EIO;
    return 1;
}

ssize_t read(int fd, void *to, size_t n) {
    return fails(fd, -1, n) ? -1 : syscall(SYS_read, fd, to, n);
}

ssize_t pread64(int fd, void *to, size_t n, off64_t at) {
    return fails(fd, at, n) ? -1 : syscall(SYS_pread64, fd, to, n, at);
}

ssize_t copy_file_range(int fd, off64_t *at, int to, off64_t *to_at, size_t n, unsigned flags) {
    return fails(fd, -1, n) ? -1 : syscall(SYS_copy_file_range, fd, at, to, to_at, n, flags);
}
"""
"""Fails each read of the files whose path begins with $UNREADABLE.

That lasts while the file $ONLY_WHILE exists. The block at $CACHED stays readable, but with
$DIRECT_IO only through the cache. The byte $BAD_SECTOR of the page file is never readable.
"""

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
        conn.execute("create table old as select 'a marked' || ' row' as v")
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
    # The last snapshot may cover the whole log, and then no segment is left.
    node = dqlite.Node(stopped.address, stopped.data_dir)
    with node, node.connect("app") as conn:
        conn.execute("insert into u values (2)")
    assert list(Path(stopped.data_dir).glob(f"{files}*"))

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


def marked_block(node):
    """Return the offset in the page file of the only page of the table `old`."""
    return Path(node.data_dir, "pages").read_bytes().index(b"a marked row") // 4096 * 4096


def zero_marked_block(node):
    offset = marked_block(node)
    with Path(node.data_dir, "pages").open("r+b") as pages:
        pages.seek(offset)
        pages.write(bytes(4096))


def write_large_transaction(conn):
    rows = "with recursive c(i) as (select 1 union all select i + 1 from c limit 100)"
    conn.execute(f"{rows} insert into u select randomblob(100000) from c")


@pytest.mark.parametrize("direct_io", [{"DIRECT_IO": "1"}, {}], ids=["direct", "buffered"])
def test_salvage_keeps_a_page_file_of_which_only_a_cached_block_is_read(
    stopped, unreadable, direct_io
):
    pages = Path(stopped.data_dir, "pages")
    before = pages.read_bytes()
    environment = unreadable(pages) | direct_io | {"CACHED": str(marked_block(stopped))}

    recovery = command(environment, "recover", stopped.data_dir, "--salvage", "--apply")
    assert recovery.returncode != 0
    assert "Check the disk, and recover again" in recovery.stderr
    assert pages.read_bytes() == before


def test_bad_sector_stays_out_of_use_while_the_list_of_them_is_unreadable(stopped, unreadable):
    offset = marked_block(stopped)
    listed = Path(stopped.data_dir, "failed-slots")
    slots = (offset // 4096).to_bytes(4, "little") + (1).to_bytes(4, "little")
    listed.write_bytes(slots)
    environment = unreadable(listed) | {"BAD_SECTOR": str(offset)}

    node = dqlite.Node(stopped.address, stopped.data_dir, env=environment, **OPTIONS)
    with node, node.connect("other") as conn, dqlite.Client([node.address]) as client:
        client.drop_database("app")
        conn.execute("create table t (v)")
        for _ in range(60):
            conn.execute("insert into t values (randomblob(100000))")
            time.sleep(0.03)

    assert marked_block(stopped) == offset
    assert listed.read_bytes() == slots


def test_convert_names_the_way_around_a_bad_sector(stopped, unreadable, tmp_path):
    environment = unreadable(tmp_path / "nothing") | {"BAD_SECTOR": str(marked_block(stopped))}
    refusal = command(environment, "convert", stopped.data_dir).stderr
    assert '"app"' in refusal
    assert "drop and restore" in refusal


def test_damage_is_reported_for_no_draft(stopped, caplog, until):
    zero_marked_block(stopped)
    node = dqlite.Node(stopped.address, stopped.data_dir, memory_limit_bytes=16 << 20, **OPTIONS)
    with node, node.connect("app") as conn:
        until(lambda: "is damaged" in caplog.text)

        # Only a round of repairs that meets a draft can name it, and the rounds are 2 s apart.
        end = time.monotonic() + 5
        while time.monotonic() < end:
            write_large_transaction(conn)
            conn.execute("delete from u")

    assert "dqlite-restore" not in caplog.text


def test_passing_read_error_does_not_end_lasting_damage(
    stopped, unreadable, tmp_path, caplog, until
):
    zero_marked_block(stopped)
    outage = tmp_path / "outage"
    environment = unreadable(Path(stopped.data_dir, "pages")) | {"ONLY_WHILE": str(outage)}
    options = OPTIONS | {"env": environment, "memory_limit_bytes": 16 << 20}

    node = dqlite.Node(stopped.address, stopped.data_dir, **options)
    with node, node.connect("other") as conn:
        conn.execute("create table u (v)")
        until(lambda: "is damaged" in caplog.text)

        # The transaction drives the inner node above the damaged page out of the cache.
        outage.touch()
        with contextlib.suppress(dqlite.Error):
            write_large_transaction(conn)
        time.sleep(3)
        outage.unlink()
        time.sleep(3)

    assert '"app" was damaged, and is repaired' not in caplog.text
