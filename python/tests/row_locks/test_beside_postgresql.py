"""Transactions with row locks wait where PostgreSQL waits, and give its results.

`comparison/judge.py` names the differences that are allowed. `make test-row-locks` runs more seeds.
"""

from __future__ import annotations

import itertools
import os
from collections import Counter

import pytest

from .comparison.judge import SAME, WRONG, Verdict, judge
from .comparison.on_node import OnNode
from .comparison.on_postgresql import OnPostgreSQL
from .comparison.plans import RANDOM_WORKLOADS, random_plan, scenarios, workload_of
from .comparison.play import play

pytestmark = pytest.mark.needs("postgres")

RUNS = int(os.environ.get("DQLITE_ROW_LOCK_RUNS") or 60)
FIRST_SEED = int(os.environ.get("DQLITE_ROW_LOCK_SEED") or 0)
MAX_REPORTS = 5


class Comparison:
    """Keeps a database on each side for each workload."""

    def __init__(self, node, postgresql):
        self._node, self._postgresql = node, postgresql
        self._on_node, self._on_postgresql = {}, {}
        self._numbers = itertools.count()

    def close(self):
        for it in *self._on_node.values(), *self._on_postgresql.values():
            it.close()

    def run(self, plan):
        """Return the verdict, and a report with all steps."""
        workload = plan.workload
        if workload not in self._on_postgresql:
            self._on_postgresql[workload] = OnPostgreSQL(self._postgresql, workload)
        key = workload, plan.has_feed
        if key not in self._on_node:
            database = f"{workload.name}{next(self._numbers)}"
            self._on_node[key] = OnNode(self._node, database, workload, has_feed=plan.has_feed)

        steps = []
        try:
            self._on_node[key].reset()
            play(self._on_node[key], plan, steps)
            rows = self._on_node[key].finish()
        except AssertionError as error:
            self._on_node.pop(key).close()
            verdict = Verdict(WRONG, str(error))
        else:
            verdict = judge(self._on_postgresql[workload], workload, steps, rows)

        head = f"{plan.title} [{workload.name}]: {verdict.kind}: {verdict.detail}"
        return verdict.kind, "\n    ".join([head, *map(str, steps)])


@pytest.fixture(scope="module")
def comparison(server, postgresql):
    comparison = Comparison(server, postgresql)
    yield comparison
    comparison.close()


@pytest.mark.parametrize(
    ("plan", "expected"), [pytest.param(*it, id=it[0].title) for it in scenarios()]
)
def test_scenario(comparison, server, plan, expected):
    verdict, report = comparison.run(plan)

    assert verdict == expected, report
    assert server.status()["totals"]["failed_replays"] == 0


@pytest.mark.timeout(max(180, RUNS))
@pytest.mark.parametrize("workload", RANDOM_WORKLOADS)
def test_no_random_run_is_wrong(comparison, server, workload):
    seeds = [it for it in range(FIRST_SEED, FIRST_SEED + RUNS) if workload_of(it) == workload]
    verdicts = Counter()
    reports = []
    for seed in seeds:
        verdict, report = comparison.run(random_plan(seed))
        verdicts[verdict] += 1
        if verdict == WRONG:
            reports.append(report)
        if len(reports) == MAX_REPORTS:
            break
    print(*(f"{count:6} {kind}" for kind, count in verdicts.most_common()), sep="\n")

    assert not reports, "\n".join(reports)
    assert server.status()["totals"]["failed_replays"] == 0

    # One writer at a time would give no wrong result either.
    if len(seeds) >= 100:
        equal = sum(count for kind, count in verdicts.items() if kind.startswith(SAME))
        assert equal > 0.8 * len(seeds)
