"""What a node with a small memory limit leaves to the C library."""

from __future__ import annotations

import contextlib
import os
import platform
import re
from pathlib import Path

import pytest

import dqlite

pytestmark = pytest.mark.long

HEAP_ALIGNMENT = 64 << 20


def heaps(pid):
    """Count the heaps of threads. Each begins with used memory, and reserves the rest."""
    maps = Path(f"/proc/{pid}/maps").read_text()
    regions = re.findall(r"^(\w+)-\w+ rw-p 0+ 00:00 0 *\n\w+-(\w+) ---p", maps, re.MULTILINE)
    bounds = [(int(start, 16), int(end, 16)) for start, end in regions]
    return sum(
        start % HEAP_ALIGNMENT == 0 and end - start >= HEAP_ALIGNMENT for start, end in bounds
    )


@pytest.fixture
def one_cpu():
    """Child processes may use one CPU, as in a small container on a large machine."""
    cpus = os.sched_getaffinity(0)
    os.sched_setaffinity(0, [min(cpus)])
    yield
    os.sched_setaffinity(0, cpus)


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other C libraries have one heap")
def test_sessions_of_a_small_node_share_its_heaps(addresses, tmp_path, one_cpu):
    (address,) = addresses(1)
    with contextlib.ExitStack() as stack:
        node = stack.enter_context(dqlite.Node(address, tmp_path, memory_limit_bytes=256 << 20))
        for _ in range(20):
            stack.enter_context(node.connect("app")).fetchval("SELECT 1")

        # The limit is eight heaps, of which the main thread's is not counted.
        assert 0 < heaps(node.pid) < 8
