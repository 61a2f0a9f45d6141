"""The command `dqlite`, also as ``python -m dqlite``: hands over to the executable."""

from __future__ import annotations

import os
import sys
from typing import NoReturn

from dqlite._core import platform

MISSING = """\
dqlite: {executable}: {reason}
This installation cannot run nodes or the shell: it was built without the executable, or its file
system is mounted noexec. DQLITE_EXECUTABLE can name another executable.\
"""


def main() -> NoReturn:
    """Replace this process by the executable, with the same arguments."""
    found = os.environ.get("DQLITE_EXECUTABLE") or platform.EXECUTABLE
    executable = os.fspath(found)
    try:
        platform.execute(executable, sys.argv[1:])
    except OSError as error:
        sys.exit(MISSING.format(executable=executable, reason=error.strerror))


if __name__ == "__main__":
    main()
