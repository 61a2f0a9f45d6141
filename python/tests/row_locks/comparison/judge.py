"""Lets PostgreSQL judge a run.

1. PostgreSQL gets the same statements in the same order. If each wait, each result and the last
   rows are equal, the verdict is "same".
2. Otherwise it gets the statements in the order in which they have ended on the node. It must give
   the same results and last rows, without a wait. The verdict then names the first difference.
"""

from __future__ import annotations

import itertools
import re
from typing import NamedTuple

from .plans import CLIENTS
from .play import DEADLOCK, LOCKED, VIOLATION
from .workloads import Sql

SAME = "same"
WRONG = "wrong"
NEWEST_ROWS = "a statement sees the newest rows after its wait"
EARLY_ERROR = "an error comes before a wait"

COMMIT = Sql.parse("COMMIT")
ROLLBACK = Sql.parse("ROLLBACK")


class Verdict(NamedTuple):
    kind: str
    detail: str = ""


def judge(postgresql, workload, steps, rows):
    if workload.takes_whole_lock:
        has_deadlock = any(DEADLOCK in step.results.values() for step in steps)
        verdict = Verdict("same results, after a deadlock" if has_deadlock else "same results")
    else:
        verdict = compare_waits(postgresql, steps, rows)
        if verdict.kind == SAME:
            return verdict

    wrong = []
    for ends in possible_orders(steps):
        objection = compare_results(postgresql, workload, ends, rows)
        if objection is None:
            return verdict
        if objection.kind != WRONG:
            return objection
        wrong.append(objection)
    return wrong[0]


def compare_waits(postgresql, steps, rows):
    postgresql.reset()
    waiting = set()
    for number, step in enumerate(steps):
        results = (it.results for it in steps[number:])
        result = next(it[step.client] for it in results if step.client in it)

        expected = postgresql.step(step.client, step.sql, result)
        if step.results != expected:
            kind = name_difference(step, expected, len(waiting))
            return Verdict(kind, f"{step}, not {expected}")
        waiting = (waiting | {step.client}) - set(expected)

    expected = postgresql.finish()
    if rows != expected:
        return Verdict(NEWEST_ROWS, f"the last rows are {rows}, not {expected}")
    return Verdict(SAME)


def name_difference(step, expected, waiters):
    has_deadlock = DEADLOCK in step.results.values()
    if has_deadlock != (DEADLOCK in expected.values()):
        return "a deadlock only on the node" if has_deadlock else "a deadlock only in PostgreSQL"

    has_ended = step.client in step.results
    if has_ended != (step.client in expected):
        return "a wait only in PostgreSQL" if has_ended else "a wait only on the node"

    return "two waiters go on in another order" if waiters > 1 else NEWEST_ROWS


def possible_orders(steps):
    """Nobody sees which of two waiters the node has run first. The likeliest order comes first."""
    choices = []
    for step in steps:
        orders = list(itertools.permutations(step.ends))
        if step.sql.ends_transaction and len(step.ends) > 1 and step.ends[0].result is None:
            orders = [order for order in orders if order[0] is step.ends[0]]
        choices.append(orders)

    def departures(orders):
        return sum(order != first for order, (first, *_) in zip(orders, choices, strict=True))

    for orders in sorted(itertools.product(*choices), key=departures):
        yield [end for order in orders for end in order]


def compare_results(postgresql, workload, ends, rows):
    """Return None if PostgreSQL agrees with each result."""
    postgresql.reset()
    for number, end in enumerate(ends):
        if end.result == DEADLOCK:
            postgresql.step(end.client, ROLLBACK)
            continue

        expected = postgresql.step(end.client, end.sql, end.result)
        if expected == {end.client: end.result}:
            continue
        detail = f"{end.client} {end.sql.sqlite}: {end.result}, not {expected or 'a wait'}"

        victim = coming_victim(ends[number:]) if workload.takes_whole_lock else None
        if not expected and victim:
            rest = [*ends[:number], victim, *(it for it in ends[number:] if it is not victim)]
            return compare_results(postgresql, workload, rest, rows)

        if not expected and waits_in_vain(postgresql, end):
            # That question has ended the other transactions. Begin again without this statement.
            instead = [end._replace(sql=ROLLBACK, result=None)] if end.sql.ends_transaction else []
            rest = [*ends[:number], *instead, *ends[number + 1 :]]
            return compare_results(postgresql, workload, rest, rows) or Verdict(EARLY_ERROR, detail)

        reason = reason_not_to_judge(workload, ends[:number], end, has_waited=not expected)
        return Verdict(f"not judged: {reason}" if reason else WRONG, detail)

    expected = postgresql.finish()
    if rows != expected:
        return Verdict(WRONG, f"the last rows are {rows}, not {expected}")
    return None


def coming_victim(ends):
    """Return the deadlock of a client that waits during the first of these statements.

    The owner of the whole lock can make a waiter's locks void, who learns of that only later.
    """
    for client in CLIENTS:
        following = next((it for it in ends if it.client == client), None)
        if ends[0].is_beside_waiter and following and following.result == DEADLOCK:
            return following
    return None


def waits_in_vain(postgresql, end):
    """Return whether a waiting statement has no effect for a reason that needs no wait."""
    if end.result == VIOLATION:
        decision = ROLLBACK
    elif end.result == 0 and end.sql.sqlite.endswith("DO NOTHING"):
        # After a rollback, it would also ignore a duplicate that another client has deleted.
        decision = COMMIT
    else:
        return False

    results = {}
    for other in CLIENTS:
        if other != end.client:
            results |= postgresql.step(other, decision)
    return results.get(end.client) == end.result


def reason_not_to_judge(workload, earlier, end, *, has_waited):
    """These runs have locks that differ by design, so PostgreSQL cannot follow them."""
    text = end.sql.sqlite
    own = [it.sql.sqlite for it in [*earlier, end] if it.client == end.client]
    others = [it.sql.sqlite for it in earlier if it.client != end.client]

    updates = sum(it.startswith("UPDATE child") for it in own)
    takes_parent = updates > 1 and text.startswith(("COMMIT", "UPDATE child"))
    meets_parent = sum(it.startswith("UPDATE child") for it in others) > 1 and "JOIN parent" in text
    if has_waited and (takes_parent or meets_parent):
        return "PostgreSQL locks the parent of a row that is updated twice"

    if end.is_beside_waiter and re.search("NOWAIT|SKIP LOCKED", text):
        return "NOWAIT or SKIP LOCKED meets the locks of a waiter"

    writes_child = any(re.match("(INSERT INTO|UPDATE|DELETE FROM) child", it) for it in others)
    is_parent_locked = end.result == LOCKED and "FROM parent" in text
    if workload.takes_whole_lock and is_parent_locked and writes_child:
        return "a statement with a trigger locks deferred parents early"
    return None
