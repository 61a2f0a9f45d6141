"""Stands in for `systemctl` on a machine of `production_site.py`.

usage: production_systemctl.py MACHINE_DIRECTORY VERB [--FLAG...] UNIT...

It runs the commands of the installed units, with `Restart=always` and `KillMode=control-group`.
"""

from __future__ import annotations

import ctypes
import os
import re
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

PR_SET_CHILD_SUBREAPER = 36


def localized(text: str, root: Path) -> str:
    """Move the absolute paths of a command or a file into the directory of a machine."""
    return re.sub(r"(?<![\w./-])(?=/(?:etc|home/app|opt/app|var/lib)\b)", str(root), text)


def descendants(ancestor: int) -> list[int]:
    parents = {}
    for file in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            parents[int(file.parent.name)] = int(file.read_text().rpartition(")")[2].split()[1])

    found = [ancestor]
    for pid in found:
        found.extend(child for child, parent in parents.items() if parent == pid)
    return found[1:]


class Unit:
    def __init__(self, root: Path, name: str) -> None:
        template, at, instance = name.partition("@")
        file = root / f"etc/systemd/system/{template}{at}.service"
        self.text = localized(file.read_text(), root).replace("%i", instance)
        self.keeper, self.main = root / f"{name}.keeper", root / f"{name}.main"

    def values(self, key: str) -> list[str]:
        return re.findall(rf"^{key}=(.*)$", self.text, re.MULTILINE)

    def spawn(self, command: str) -> subprocess.Popen[bytes]:
        (environment,), (directory,) = map(self.values, ["EnvironmentFile", "WorkingDirectory"])
        script = f"set -a; . {environment}; exec {command}"
        return subprocess.Popen(["sh", "-ec", script], cwd=directory)

    def succeeds(self, key: str) -> bool:
        return all(self.spawn(command).wait() == 0 for command in self.values(key))

    def start(self) -> None:
        if pid := os.fork():
            self.keeper.write_text(str(pid))
            return

        # The descendants of this process stand for the control group of the unit.
        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        try:
            while True:
                if self.succeeds("ExecStartPre"):
                    main = self.spawn(*self.values("ExecStart"))
                    self.main.write_text(str(main.pid))
                    while os.wait()[0] != main.pid:
                        pass
                end_descendants()
                time.sleep(int(*self.values("RestartSec")))
        finally:
            end_descendants()
            self.keeper.unlink()
            os._exit(0)

    def restart(self) -> None:
        os.environ["MAINPID"] = self.main.read_text()
        assert self.succeeds("ExecStop")

        os.kill(int(self.keeper.read_text()), signal.SIGTERM)
        while self.keeper.exists():
            time.sleep(0.05)
        self.start()

    def reload(self) -> None:
        os.environ["MAINPID"] = self.main.read_text()
        assert self.succeeds("ExecReload")


def end_descendants() -> None:
    for pid in descendants(os.getpid()):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
    with suppress(ChildProcessError):
        while True:
            os.wait()


if __name__ == "__main__":
    directory, verb, *names = (word for word in sys.argv[1:] if not word.startswith("--"))
    action = {"enable": Unit.start, "restart": Unit.restart, "reload": Unit.reload}[verb]
    for unit in names:
        action(Unit(Path(directory), unit))
