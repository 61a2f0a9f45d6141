"""Types that `Node` returns."""

from __future__ import annotations

from typing import NamedTuple


class Stopped(NamedTuple):
    """The result of stopping a node."""

    handed_over: bool
    """Whether the node handed leadership over first."""
    leader: str | None
    """The next leader, if the node knew it."""
    seconds: float
    killed: bool
    """Whether the process had to be killed."""
    ending: str
    """How the process ended; empty if there was no process."""


class Engine(NamedTuple):
    """The libdqlite of a node. `path` is the executable that contains it; `bundle` is None."""

    path: str
    version: str
    bundle: str | None
