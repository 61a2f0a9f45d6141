"""Plays a plan on a node, and records what has ended after each step."""

from __future__ import annotations

from typing import NamedTuple

from .plans import CLIENTS
from .workloads import Sql

# A result is a list of rows, a number of changed rows, None, or one of these errors.
VIOLATION = "violation"
LOCKED = "locked"
DEADLOCK = "deadlock"


class End(NamedTuple):
    client: str
    sql: Sql
    result: object
    is_beside_waiter: bool


class Step(NamedTuple):
    client: str
    sql: Sql
    ends: list[End]
    """The statements that have ended, in their likeliest order. Its own is missing if it waits."""

    @property
    def results(self):
        return {end.client: end.result for end in self.ends}

    def __str__(self):
        return f"{self.client} {self.sql.sqlite}  {self.results}"


def play(node, plan, steps):
    """Append the steps to a list, which the caller can print after a failure."""
    programs = {client: list(program) for client, program in plan.programs.items()}
    running = {}
    begins = {}

    while free := [it for it in CLIENTS if programs[it] and it not in running]:
        client = plan.choose(free)
        sql = running[client] = programs[client].pop(0)
        if sql.sqlite.startswith("BEGIN"):
            begins[client] = sql.sqlite

        is_beside_waiter = len(running) > 1
        results = node.step(client, sql)

        # Only a victim or this step can have ended a wait, so they come first.
        order = sorted(results, key=lambda it: (results[it] != DEADLOCK, it != client))
        ends = [End(it, running.pop(it), results[it], is_beside_waiter) for it in order]
        steps.append(Step(client, sql, ends))

        for end in ends:
            if end.sql.ends_transaction:
                begins.pop(end.client, None)
            elif end.result == DEADLOCK and end.client in begins:
                assert begins.pop(end.client) == "BEGIN", "an immediate transaction is a victim"
                skip_transaction(programs[end.client])

    assert not running, "a statement waits for ever"


def skip_transaction(program):
    while not program.pop(0).ends_transaction:
        pass
