"""Types that `Node` returns, and the encoding of its options."""

from __future__ import annotations

import json
import os
from typing import Any, NamedTuple

from dqlite import exceptions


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


def options_json(options: dict[str, Any]) -> str:
    """Return the options as JSON; paths become text."""
    try:
        return json.dumps(options, default=os.fspath)
    except (TypeError, ValueError) as error:
        text = f"options of a node must be numbers, text, paths, lists: {error}"
        raise exceptions.NodeConfigError(text) from error
