"""Fetches the files of a database from its cluster."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

from dqlite import _native, exceptions
from dqlite._connect_options import Options

if TYPE_CHECKING:
    from pathlib import Path

PAUSE_S: Final = 0.05

T = TypeVar("T")


def fetch(
    config: _native.Config, seconds: float, database: str, address: str | None = None
) -> dict[str, bytes]:
    """Return the files by name, from the leader or from the node at `address`."""

    def ask(left: float) -> dict[str, bytes]:
        return _native.Admin(config, left).dump(database, address)

    return _repeat(ask, seconds, is_repeatable=address is None)


class DatabaseFiles(NamedTuple):
    """The files of the database of a connection. Any thread may fetch them."""

    options: Options

    @property
    def seconds(self) -> float:
        """The timeout of the search for the leader and of each wait, not of the whole copy."""
        options = self.options
        return options.config.connect_timeout if options.timeout is None else options.timeout

    def dump_to(self, directory: Path) -> None:
        """Write the leader's files to ``copy.db`` and ``copy.db-wal`` in `directory`."""
        config = self.options.config

        def ask(left: float) -> None:
            _native.Admin(config, left).dump_to(config.database, directory)

        _repeat(ask, self.seconds, is_repeatable=True)


def _repeat(ask: Callable[[float], T], seconds: float, *, is_repeatable: bool) -> T:
    """Call `ask` with the time that is left.

    If the leader is lost meanwhile, the next one is asked, until `seconds` have passed: reading has
    no effect, so it can be repeated after any error of a connection.
    """
    deadline = time.monotonic() + seconds
    while True:
        try:
            return ask(max(deadline - time.monotonic(), 0.0))
        except (
            exceptions.ConnectionFailedError,
            exceptions.LeadershipLostError,
            exceptions.NotLeaderError,
        ) as error:
            is_final = not is_repeatable or getattr(error, "stage", None) == "tls"
            if is_final or time.monotonic() + PAUSE_S > deadline:
                raise
            time.sleep(PAUSE_S)
