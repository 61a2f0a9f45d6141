"""Control groups that limit the memory of a process, including its share of the page cache."""

from __future__ import annotations

import os
import tempfile
from contextlib import ExitStack
from pathlib import Path

from clusters import directory

ROOT = Path("/sys/fs/cgroup")
VERSION_1 = ROOT / "memory"


class MemoryGroup:
    """A new control group. Creating one needs root."""

    def __init__(self, stack: ExitStack, mebibytes: int) -> None:
        parent, limit = ROOT, "memory.max"
        if VERSION_1.is_dir():
            # The new group stays within the limits of this process.
            own = Path("/proc/self/cgroup").read_text().partition(":memory:/")[2].partition("\n")[0]
            parent, limit = VERSION_1 / own, "memory.limit_in_bytes"
        self.path = Path(tempfile.mkdtemp(prefix="dqlite-bench-", dir=parent))
        stack.callback(self.path.rmdir)
        (self.path / limit).write_text(str(mebibytes << 20))
        self.scripts = directory(stack)

    def add(self, pid: int) -> None:
        (self.path / "cgroup.procs").write_text(str(pid))

    def wrap(self, program: Path) -> Path:
        """A script that runs the program in this group."""
        script = self.scripts / program.name
        script.write_text(f'#!/bin/sh\necho $$ >{self.path}/cgroup.procs\nexec {program} "$@"\n')
        script.chmod(0o755)
        return script


def evict(path: Path) -> None:
    """Removes a file, or all files below a directory, from the page cache."""
    os.sync()
    for file in filter(Path.is_file, [path, *path.rglob("*")]):
        with file.open("rb") as opened:
            os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
