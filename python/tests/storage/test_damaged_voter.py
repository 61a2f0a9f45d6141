"""The only voter does not start without its acknowledged writes, and its error has the way out."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import dqlite
from dqlite.testing import Cluster
from dqlite.testing._cluster import free_addresses

ORDERS = 30
COUNT = "SELECT count(*) FROM orders"
# Each program answers one statement a line, on a new connection, and goes on after an error.
SQLALCHEMY = """
import sys, sqlalchemy as sa
def run(sql, engines=[]):
    if not engines:
        url = f"dqlite:///app?data_dir={sys.argv[1]}"
        engines.append(sa.create_engine(url, poolclass=sa.NullPool))
    with engines[0].begin() as conn:
        result = conn.exec_driver_sql(sql)
        return result.scalar() if result.returns_rows else None
"""
DJANGO = """
import sys
from contextlib import closing
from django.conf import settings
from django.db import connection
options = {"data_dir": sys.argv[1]}
database = {"ENGINE": "dqlite.django", "NAME": "app", "OPTIONS": options}
settings.configure(DATABASES={"default": database})
def run(sql):
    with closing(connection), connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()[0] if cursor.description else None
"""
ANSWERS = """
for sql in sys.stdin:
    try:
        print(run(sql), flush=True)
    except Exception as error:
        print(" ".join(str(error).split()), flush=True)
"""


def command(*words):
    words = [sys.executable, "-m", "dqlite", *words]
    return subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)


def order(number):
    return f"order number {number:04}"


def statements():
    yield "CREATE TABLE orders (text TEXT)"
    for number in range(1, ORDERS + 1):
        yield f"INSERT INTO orders VALUES ('{order(number)}')"


def fill(node):
    with node.connect("app") as conn:
        for sql in statements():
            conn.execute(sql)


def count(node):
    with node.connect("app") as conn:
        return conn.fetchval(COUNT)


def find(directory, number):
    """Return the segment and the offset at which this order is first written."""
    for segment in sorted([*directory.glob("0*-0*"), *directory.glob("open-*")]):
        if (offset := segment.read_bytes().find(order(number).encode())) >= 0:
            return segment, offset
    return pytest.fail(f"no segment has order {number}")


def overwrite(segment, offset, content):
    with segment.open("r+b") as file:
        file.seek(offset)
        file.write(content)


def flip_in_the_middle(directory):
    overwrite(*find(directory, 10), b"n")


def flip_in_the_last_write(directory):
    overwrite(*find(directory, ORDERS), b"n")


def remove_the_newest_segment(directory):
    find(directory, ORDERS)[0].unlink()


def zero_the_segment(directory):
    segment, _ = find(directory, 1)
    segment.write_bytes(bytes(segment.stat().st_size))


def raft_files(directory):
    names = ("0*-0*", "open-*", "metadata*", "snapshot-*")
    return {file: file.read_bytes() for name in names for file in directory.glob(name)}


def follow_advice(error):
    advice = re.search(r"run `dqlite (recover \S+ --salvage --apply)`", str(error))
    assert advice, error
    recovered = command(*advice[1].split())
    assert recovered.returncode == 0, recovered.stderr


def recorded_commits(node, until):
    """Wait until the node has recorded its commits, and return the record."""
    committed = node.status()["raft"]["committed"].to_bytes(8, "little")
    record = node.data_dir / "tmp-committed"
    until(lambda: committed in record.read_bytes())
    return record.read_bytes()


def kill(node, until):
    recorded_commits(node, until)
    os.kill(node.pid, signal.SIGKILL)
    until(lambda: not node.is_running)


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize(
    ("damage", "kept"),
    [
        (flip_in_the_middle, 9),
        (flip_in_the_last_write, ORDERS - 1),
        (remove_the_newest_segment, 0),
        (zero_the_segment, 0),
    ],
)
def test_damaged_log_is_refused_until_its_salvage(tmp_path, until, is_killed, damage, kept):
    directory, rest = tmp_path / "data", statements()
    node = dqlite.Node(*free_addresses(1), directory, restart="never")
    with node:
        with node.connect("app") as conn:
            conn.execute(next(rest))
        node.stop()
        node.start()
        with node.connect("app") as conn:
            for sql in rest:
                conn.execute(sql)
        if is_killed:
            kill(node, until)
        else:
            node.stop()

        damage(directory)
        before = raft_files(directory)
        with pytest.raises(dqlite.NodeStartError, match="the only voter") as refusal:
            node.start()
        assert raft_files(directory) == before
        assert command("doctor", directory).returncode == 2

        follow_advice(refusal.value)
        node.start()
        assert count(node) == kept


@pytest.mark.parametrize("lost", [slice(0, 512), slice(8192, 12288), slice(4096, 1 << 20)])
def test_write_with_lost_blocks_is_dropped_unless_it_was_committed(
    tmp_path, addresses, until, lost
):
    with dqlite.Node(*addresses(1), tmp_path, restart="never") as node:
        fill(node)
        before = recorded_commits(node, until)
        with node.connect("app") as conn:
            conn.execute("INSERT INTO orders VALUES (?)", order(0) * 4000)
        kill(node, until)

        segment, offset = find(tmp_path, 0)
        first_sector = offset + -offset % 512
        overwrite(segment, first_sector + lost.start, bytes(lost.stop - lost.start))
        with pytest.raises(dqlite.NodeStartError, match="were committed"):
            node.start()

        # A crash that tears a write comes before its commit.
        (tmp_path / "tmp-committed").write_bytes(before)
        for _ in range(2):
            node.start()
            assert count(node) == ORDERS
            node.stop()


@pytest.mark.parametrize("is_removed", [False, True])
def test_salvage_of_nothing_points_to_the_backup(tmp_path, addresses, is_removed):
    directory, backup, (address,) = tmp_path / "data", tmp_path / "app.db", addresses(1)
    with dqlite.Node(address, directory) as node:
        fill(node)
        assert command("backup", address, "app", "-o", backup).returncode == 0

    segments = sorted(directory.glob("0*-0*"))
    if is_removed:
        for segment in segments:
            segment.unlink()
    else:
        overwrite(segments[0], 50, bytes([segments[0].read_bytes()[50] ^ 1]))

    salvage = command("recover", directory, "--salvage", "--apply")
    assert salvage.returncode == 2
    assert re.search("nothing before the damage is readable.*restore --into", salvage.stderr)

    directory.rename(tmp_path / "aside")
    restored = command("restore", backup, "app", "--into", directory, "--address", address)
    assert restored.returncode == 0, restored.stderr
    with dqlite.Node(address, directory) as node:
        assert count(node) == ORDERS


def test_damaged_snapshot_is_refused_until_its_salvage(tmp_path, addresses, force_checkpoint):
    directory, options = tmp_path / "data", {"snapshot_threshold": 8, "snapshot_trailing": 8}
    with dqlite.Node(*addresses(1), directory, **options) as node:
        fill(node)
        with node.connect("app") as conn:
            force_checkpoint(conn, node)
        node.stop()

        # A stop can write two snapshots with the same index, so their times count, too.
        snapshots = directory.glob("snapshot-*[0-9]")
        newest = max(snapshots, key=lambda file: [int(it) for it in file.name.split("-")[1:]])
        newest.write_bytes(newest.read_bytes()[:-8])
        with pytest.raises(dqlite.NodeStartError, match=newest.name) as refusal:
            node.start()

        follow_advice(refusal.value)
        node.start()
        assert count(node) == ORDERS


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can choose a foreign group")
@pytest.mark.parametrize("mode_of_parent", [0o555, 0o755])
def test_owner_recovers_without_the_rights_of_root(tmp_path, addresses, mode_of_parent):
    directory, (address,) = tmp_path / "lib" / "app", addresses(1)
    with dqlite.Node(address, directory) as node:
        fill(node)
    os.chown(directory, 0, 43210)
    directory.parent.chmod(mode_of_parent)

    without_rights = ["setpriv", "--bounding-set=-all", sys.executable]
    words = ["-m", "dqlite", "recover", directory, "--salvage", "--force", "--apply"]
    done = subprocess.run([*without_rights, *words], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert list(directory.parent.rglob("*before-recover-*"))

    with dqlite.Node(address, directory) as node:
        assert count(node) == ORDERS


def test_damaged_node_with_a_new_address_gives_the_same_advice(tmp_path, addresses):
    directory, (old, new) = tmp_path / "data", addresses(2)
    with dqlite.Node(old, directory) as node:
        fill(node)
    flip_in_the_middle(directory)

    with pytest.raises(dqlite.NodeStartError) as refusal:
        dqlite.Node(new, directory).start()
    follow_advice(refusal.value)
    with dqlite.Node(new, directory) as node:
        assert count(node) == 9


@pytest.mark.cluster
def test_stand_by_has_the_writes_of_a_damaged_voter(tmp_path, until):
    cluster = Cluster(tmp_path, voters=1, standbys=1, handover_timeout=0)
    with closing(cluster):
        for node in cluster.nodes:
            node.start()
        voter = cluster.wait_for_leader()
        stand_by = until(lambda: next((it for it in cluster.nodes if it.role == "stand-by"), None))
        fill(voter)
        committed = voter.status()["raft"]["committed"]
        until(lambda: stand_by.status()["raft"]["stored"] >= committed)
        voter.stop()
        flip_in_the_middle(voter.data_dir)

        with pytest.raises(dqlite.NodeStartError, match=f"stand-by {stand_by.address} may have"):
            voter.start()
        stand_by.stop()
        assert command("recover", stand_by.data_dir, "--apply").returncode == 0
        stand_by.start()

        for other in cluster.nodes:
            if other is not stand_by:
                other.stop()
                joined = command("recover", other.data_dir, "--join", stand_by.address, "--apply")
                assert joined.returncode == 0, joined.stderr
                other.start()
                other.wait_ready()
        assert count(voter) == ORDERS


class Program:
    """A program whose framework embeds a node."""

    def __init__(self, source, directory):
        words = [sys.executable, "-c", source + ANSWERS, directory]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.process = subprocess.Popen(words, text=True, **pipes)

    def ask(self, sql):
        print(sql, file=self.process.stdin, flush=True)
        return self.process.stdout.readline().strip()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.communicate(timeout=120)


def is_unused(directory: Path):
    return "in use" not in command("doctor", directory).stdout


@pytest.mark.long
@pytest.mark.parametrize("source", [SQLALCHEMY, DJANGO], ids=["sqlalchemy", "django"])
def test_framework_shows_the_refusal_of_its_node(tmp_path, until, source):
    directory = tmp_path / "data"
    with Program(source, directory) as running:
        for sql in statements():
            assert running.ask(sql) == "None"
        flip_in_the_middle(directory)
        pid = re.search(r'"pid": ?(\d+)', (directory / "node.lock").read_text())[1]
        os.kill(int(pid), signal.SIGKILL)

        # The supervisor ends, because no restart would help.
        until(lambda: not (directory / "workers.sock").exists())
        until(lambda: "--salvage" in running.ask(COUNT))

    with Program(source, directory) as starting:
        refusal = starting.ask(COUNT)
    follow_advice(refusal)

    with Program(source, directory) as recovered:
        assert recovered.ask(COUNT) == "9"
    until(lambda: is_unused(directory))
