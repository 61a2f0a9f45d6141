"""What differs between operating systems: fork, and the executable."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final, NoReturn

IS_WINDOWS: Final = sys.platform == "win32"

EXECUTABLE: Final = Path(__file__).parents[1] / "_bin" / ("dqlite.exe" if IS_WINDOWS else "dqlite")
"""The executable in this package."""


def executable() -> Path:
    """Return the path of the executable ``dqlite``."""
    return Path(os.environ.get("DQLITE_EXECUTABLE") or EXECUTABLE)


def call_after_fork(callback: Callable[[], None]) -> None:
    """Call `callback` in each forked child process. Windows has none."""
    if not IS_WINDOWS:
        os.register_at_fork(after_in_child=callback)


def execute(program: str, arguments: list[str]) -> NoReturn:
    """Replace this process by a program."""
    if IS_WINDOWS:
        import signal  # noqa: PLC0415 - not at each import of dqlite
        import subprocess  # noqa: PLC0415

        # There, `execv` returns to the prompt while the program runs. Ctrl-C reaches both.
        signal.signal(signal.SIGINT, lambda _number, _frame: None)
        sys.exit(subprocess.call([program, *arguments]))  # noqa: S603 - no shell is wanted
    os.execv(program, ["dqlite", *arguments])  # noqa: S606 - no shell is wanted
