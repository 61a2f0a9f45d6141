"""Benchmarks of Django and SQLAlchemy in 8 processes, with 1 ms between the nodes."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial

from clusters import Nodes, our_nodes
from measure import OURS, Bench, Results, Sides, digits, duration, rate
from orm import ARTICLES
from postgres import POSTGRES, Postgres, postgres_nodes

from parts.writes import ORDERS

DJANGO = "Django `atomic()`"
SESSIONS = {DJANGO: "django", "SQLAlchemy session": "sqlalchemy"}
BLOG = [
    "CREATE TABLE articles (id INTEGER PRIMARY KEY, text TEXT, comments INTEGER)",
    "CREATE TABLE comments (id INTEGER PRIMARY KEY, article_id INTEGER, text TEXT)",
    "CREATE INDEX comments_article ON comments (article_id)",
    (
        f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ARTICLES}) "
        f"INSERT INTO articles SELECT i, '{'text ' * 40}', 0 FROM n"
    ),
    "ANALYZE articles",
]
REQUESTS = "`ATOMIC_REQUESTS`"
MODES = ["CONCURRENT", "DEFERRED", "IMMEDIATE"]


def applications(bench: Bench) -> None:
    """Django and SQLAlchemy with 1 ms between the nodes, beside PostgreSQL"""
    with ExitStack() as stack:
        ours = our_nodes(stack, bench, ORDERS + BLOG, delayed=True)
        servers = postgres_nodes(stack, bench, ORDERS + BLOG, delayed=True)
        sides: Sides = {
            (name, column): partial(run, bench, cluster, work, bench.seconds)
            for name, cluster in (ours | servers).items()
            for column, work in SESSIONS.items()
        }
        sides[f"{OURS}, `CONCURRENT`", DJANGO] = partial(
            run, bench, ours[OURS], "django", bench.seconds, "--mode", "CONCURRENT"
        )
        sessions = bench.in_turns(sides)
        bench.grid("sessions", "8 processes", sessions, rate)
        sides = {
            (f"{name}, `{mode}`", REQUESTS): partial(
                run, bench, cluster, "requests", bench.seconds, "--mode", mode
            )
            for clusters, modes in [(ours, MODES), (servers, ["SERIALIZABLE"])]
            for name, cluster in clusters.items()
            for mode in modes
        }
        requests = bench.in_turns(sides)
    head = ["requests/s"]
    for who in ("readers", "writers"):
        head += [f"{who}: median", "p99", "failed"]
    rows = [
        [name, digits(one["per_second"]), *cells(one, "readers"), *cells(one, "writers")]
        for (name, _), one in requests.items()
    ]
    bench.table("requests", [REQUESTS, *head], rows)
    bench.faster(sessions, (OURS, DJANGO), POSTGRES, 1)


def run(bench: Bench, cluster: Nodes | Postgres, work: str, seconds: float, *more: str) -> Results:
    return bench.script("orm.py", work, cluster.unix_url(), "--seconds", seconds, *more)


def cells(results: Results, who: str) -> list[str]:
    times = (duration(results[f"{who}_{name}_ms"]) for name in ("median", "p99"))
    return [*times, digits(100 * results[f"{who}_failed"], " %")]
