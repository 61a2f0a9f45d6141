"""Lets the connections that Django opens in a process know the same leader."""

from __future__ import annotations

import os
from collections.abc import Callable
from time import monotonic
from typing import Final, NamedTuple

from dqlite._core.options import Options

MAX_AGE_S: Final = 2.0
"""A new connection then asks HOST again. That name may lead to another cluster by now, as after a
restore, while the known leader still runs."""


class _Shared(NamedTuple):
    key: object
    options: Options
    expires: float


_BY_ALIAS: Final[dict[str, _Shared]] = {}


def shared_options(alias: str, arguments: object, make: Callable[[], Options]) -> Options:
    """Return the options that `make` returns for these arguments."""
    # A child process must not use the locks of its parent.
    variables = {name: os.environ[name] for name in os.environ if name.startswith("DQLITE_")}
    key = (arguments, variables, os.getpid())

    shared = _BY_ALIAS.get(alias)
    if shared is None or shared.key != key or monotonic() >= shared.expires:
        shared = _BY_ALIAS[alias] = _Shared(key, make(), monotonic() + MAX_AGE_S)
    return shared.options._replace(config=shared.options.config.for_another_connection())
