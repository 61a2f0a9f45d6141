"""The list of the works, and the form of a work.

A work is a generator that gets a system, and yields a function for each turn. Only that function is
timed. So the code before the loop prepares all turns, and the code in the loop prepares one.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from dataclasses import dataclass

from everyday.system import System

MAX_CPU_OVER_POSTGRES = 1.3

Turns = Generator[Callable[[], object]]
Prepare = Callable[[System], Turns]


@dataclass(frozen=True)
class Work:
    prepare: Prepare
    limit: float | None
    """The most CPU time over PostgreSQL's."""
    has_transactions: bool
    """Whether it also runs at READ COMMITTED."""
    runs_on_file: bool


WORKS: dict[str, Work] = {}


def work(
    name: str,
    *,
    limit: float | None = MAX_CPU_OVER_POSTGRES,
    has_transactions: bool = False,
    runs_on_file: bool = True,
) -> Callable[[Prepare], Prepare]:
    """Adds a work. Choose its size so that a turn takes at least 0.1 s of CPU on PostgreSQL."""

    def add(prepare: Prepare) -> Prepare:
        WORKS[name] = Work(prepare, limit, has_transactions, runs_on_file)
        return prepare

    return add
