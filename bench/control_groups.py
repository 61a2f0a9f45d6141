"""Control groups that limit the CPU of processes, or their memory with the page cache."""

from __future__ import annotations

import os
import tempfile
from contextlib import ExitStack
from pathlib import Path

from clusters import directory

ROOT = Path("/sys/fs/cgroup")
CPU_PERIOD_US = 100_000


def create_group(stack: ExitStack, controller: str) -> Path:
    """Needs root. In version 1, the new group stays within the limits of this process."""
    parent = ROOT
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, own = line.split(":", 2)
        if controller in controllers.split(","):
            parent = ROOT / controller / own.lstrip("/")

    path = Path(tempfile.mkdtemp(prefix="dqlite-bench-", dir=parent))
    stack.callback(path.rmdir)
    return path


class CpuGroup:
    """A new control group with a quota of CPU, as a small container has."""

    def __init__(self, stack: ExitStack, cores: float) -> None:
        self.path = create_group(stack, "cpu")
        self._set_quota(round(cores * CPU_PERIOD_US))

    def add(self, pid: int) -> None:
        (self.path / "cgroup.procs").write_text(str(pid))

    def lift_limit(self) -> None:
        self._set_quota(CPU_PERIOD_US * (os.cpu_count() or 1))

    def _set_quota(self, microseconds: int) -> None:
        is_version_2 = (self.path / "cpu.max").exists()
        name = "cpu.max" if is_version_2 else "cpu.cfs_quota_us"
        (self.path / name).write_text(str(microseconds))


class MemoryGroup:
    """A new control group with a limit of memory."""

    def __init__(self, stack: ExitStack, mebibytes: int) -> None:
        self.path = create_group(stack, "memory")
        is_version_2 = (self.path / "memory.max").exists()
        limit = "memory.max" if is_version_2 else "memory.limit_in_bytes"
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
