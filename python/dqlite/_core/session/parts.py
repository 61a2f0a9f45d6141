"""The parts of an executor. Each owns its state, and none waits or sends a request."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager
from typing import Any, TypeAlias

from dqlite import _native, exceptions
from dqlite._core.consistency import Consistency
from dqlite._core.functions import Callee, Functions

Hook: TypeAlias = Callable[[Any], Awaitable[None]]
"""It is called with a temporary executor on a new session."""


class NearSession:
    """The session with the node of this machine, at the level ``fresh``; see `near_reads`."""

    def __init__(self, level: Consistency) -> None:
        """Start without a session."""
        self.is_current = False
        """Whether the executor's `session` is the one with the near node."""
        self.parked: _native.Connection | None = None
        """The other one of the two sessions."""
        self.is_routed = level == "fresh"
        """Whether the next statement may run on the near node, or must leave it."""
        self.may_begin = True
        """Whether a transaction may begin on the near node."""
        self.is_moving = False
        """Whether a transaction is on its way from the near node to the leader."""
        self.announced_writes = 0
        """The number of open `announcing_write` blocks."""

    @contextmanager
    def announcing_write(self) -> Generator[None]:
        """Let a SAVEPOINT in this block move a transaction of the near node to the leader."""
        self.announced_writes += 1
        try:
            yield
        finally:
            self.announced_writes -= 1

    def close_parked(self) -> None:
        """Close the parked session, if there is one."""
        if self.parked is not None:
            self.parked.terminate()
            self.parked = None


class Failover:
    """What a connection remembers of its lost sessions; see `failover`."""

    def __init__(self) -> None:
        """Start before the first session."""
        self.has_reconnected = False
        """Whether the session has replaced a lost one, and has inherited from it."""
        self.on_leader_lost: Callable[[str], None] | None = None
        """A pool's function. It gets the address of a leader whose session has ended."""
        self.is_pinging = False
        """Whether the running statement is a ping."""
        self._former_address: str | None = None

    def note_replacement(self, former: _native.Connection | None) -> None:
        """Take note that a new session follows `former`, or is the first one."""
        self.has_reconnected = former is not None
        self._former_address = None if former is None else former.address

    def report_lost_objects(self, decider: _native.Decider) -> None:
        """Raise once if a lost session had any: their names could now mean other tables."""
        # A ping drops its errors, so the program's next statement would run without a report.
        if not decider.has_lost_objects or self.is_pinging:
            return

        statements = "; ".join(sql.rstrip(";") for sql in decider.take_lost_objects())
        text = (
            f"the session with {self._former_address} was lost, with its temporary objects and "
            f"attached databases ({statements}); create those that are missing, and fill them "
            "again. This statement had no effect, and the next one runs on a new session"
        )
        raise exceptions.ConnectionFailedError(
            text, address=self._former_address, stage="closed", retry="no"
        )


class Setup:
    """What each new session with the leader gets; see `session_setup`."""

    def __init__(self) -> None:
        """Start without callbacks and settings."""
        self.on_connect: Hook | None = None
        """It runs on each new session."""
        self.on_reconnect: Hook | None = None
        """The same for a session that replaces a lost one. A pool's `init` runs here."""
        self.first_settings: list[str] = []
        """The PRAGMAs for the first session. Later sessions inherit them."""
        self.max_reply_bytes: int | None = None
        self._functions_after_init: Functions = {}

    @contextmanager
    def running_init(self, again: Hook, callee: Callee) -> Generator[None]:
        """Return the block in which a pool calls its `init`. Later sessions get `again`."""
        # If the first statement of `init` reconnects, `init` must not also run inside it.
        self.on_reconnect = None
        yield
        self.on_reconnect = again
        self._functions_after_init = dict(callee.table.by_id)

    @contextmanager
    def keeping_functions_of_borrower(self, callee: Callee) -> Generator[None]:
        """Return a block for `init`, which must not undo the changes since its last run."""
        table, earlier = callee.table, self._functions_after_init
        present = dict(table.by_id)
        changed = {key for key in earlier | present if earlier.get(key) != present.get(key)}
        try:
            yield
            self._functions_after_init = dict(table.by_id)
        finally:
            table.restore(present, changed)
