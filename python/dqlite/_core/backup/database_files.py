"""Fetches the files of a database from its cluster."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final, NamedTuple

from dqlite import _native, exceptions
from dqlite._core.options import Options

if TYPE_CHECKING:
    from pathlib import Path

PAUSE_S: Final = 0.05
_MIN_RETRY_TIMEOUT_S: Final = 15.0
"""A copy outlasts a failover, even if its connection has a shorter timeout."""


def fetch(
    config: _native.Config, seconds: float, database: str, address: str | None = None
) -> dict[str, bytes]:
    """Return the files by name, from the leader or from the node at `address`."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            left = max(deadline - time.monotonic(), 0.0)
            return _native.Admin(config, left).dump(database, address)
        except exceptions.OperationalError as error:
            if address is not None or not _is_leader_lost(error) or not _paused(deadline):
                raise


class DatabaseFiles(NamedTuple):
    """The files of the database of a connection. Any thread may fetch them."""

    options: Options
    exists_when_opened: bool = False
    """True for a redirected path: as in SQLite, its database exists before the first write."""

    @property
    def seconds(self) -> float:
        """The timeout of the search for the leader and of each wait, not of the whole copy."""
        options = self.options
        return options.config.connect_timeout if options.timeout is None else options.timeout

    def dump_to(self, directory: Path) -> None:
        """Write the leader's files to ``copy.db`` and ``copy.db-wal`` in `directory`."""
        config, deadline = self.options.config, None
        while True:
            try:
                return _native.Admin(config, self.seconds).dump_to(config.database, directory)
            except exceptions.OperationalError as error:
                # A large copy can fail late, so the time for retries starts at the first failure.
                deadline = deadline or time.monotonic() + max(self.seconds, _MIN_RETRY_TIMEOUT_S)
                may_retry = _is_leader_lost(error) or (error.retry != "no" and not _is_tls(error))
                if not may_retry or not _paused(deadline):
                    raise


def is_missing(error: exceptions.Error) -> bool:
    """Return whether a copy has failed because its database does not exist."""
    return error.sqlite_errorname == "DQLITE_NOTFOUND"


def _is_leader_lost(error: exceptions.Error) -> bool:
    """Return whether the next leader can be asked. A read has no effect, whatever its outcome."""
    lost = exceptions.ConnectionFailedError, exceptions.LeadershipLostError
    return isinstance(error, (*lost, exceptions.NotLeaderError)) and not _is_tls(error)


def _is_tls(error: exceptions.Error) -> bool:
    return getattr(error, "stage", None) == "tls"


def _paused(deadline: float) -> bool:
    """Sleep before a retry; return False instead if the pause would pass `deadline`."""
    if time.monotonic() + PAUSE_S > deadline:
        return False
    time.sleep(PAUSE_S)
    return True
