"""Rewrites `FOR UPDATE` for a node, as the compiler of an ORM does. It knows no aliases."""

from __future__ import annotations

import re

LOCKING_QUERY = re.compile(
    r"SELECT (?P<columns>(?:(?!SELECT).)*?) FROM (?P<source>(?:(?!SELECT).)*?)"
    r"(?: WHERE (?P<where>(?:(?!SELECT).)*?))?"
    r"(?P<order> ORDER BY [\w., ]+?)?(?: LIMIT (?P<limit>\d+))?"
    r" FOR (?P<mode>KEY SHARE|SHARE|NO KEY UPDATE|UPDATE)"
    r"(?: OF (?P<of>\w+))?(?: (?P<wait>SKIP LOCKED|NOWAIT))?"
)


def with_lock_functions(sql, primary_keys):
    """`primary_keys` has the names of the key's columns for each table."""
    if " FOR " not in sql:
        return sql
    return LOCKING_QUERY.sub(lambda query: rewrite(query, primary_keys), sql)


def rewrite(query, primary_keys):
    columns = query["columns"].split(", ")
    inner = [f"{column} AS c{number}" for number, column in enumerate(columns)]
    outer = [f"c{number}" for number in range(len(columns))]
    conditions = [f"({query['where'] or 1})"]
    locks = []

    function = "dqlite_lock_nowait" if query["wait"] == "NOWAIT" else "dqlite_lock"
    tables = [query["of"]] if query["of"] else re.findall(r"(?:^|JOIN )(\w+)", query["source"])
    for table in tables:
        head = f"'{query['mode'].lower()}', '{table}'"
        names = primary_keys[table]
        inner += [f"{table}.{name} AS {table}_{name}" for name in names]

        key = ", ".join(f"'{name}', {table}_{name}" for name in names)
        locks.append(f"{function}({head}, {key})")
        if query["wait"] == "SKIP LOCKED":
            key = ", ".join(f"'{name}', {table}.{name}" for name in names)
            conditions.append(f"NOT dqlite_is_locked({head}, {key})")

    # With OFFSET, SQLite does not merge the two queries. So only the returned rows are locked.
    rows = (
        f"SELECT {', '.join(inner)} FROM {query['source']} WHERE {' AND '.join(conditions)}"
        f"{query['order'] or ''} LIMIT {query['limit'] or -1} OFFSET 0"
    )
    return f"SELECT {', '.join(outer)} FROM ({rows}) WHERE {' AND '.join(locks)}"
