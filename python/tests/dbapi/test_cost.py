"""The Python calls of a query, which do not depend on the speed of the machine."""

import sys

import pytest

from dqlite import dbapi


@pytest.mark.parametrize("consistency", ["leader", "fresh"])
@pytest.mark.parametrize(("has_logger", "max_calls"), [(False, 64), (True, 76)])
def test_query_makes_few_calls(url, consistency, has_logger, max_calls):
    def count(frame, event, _):
        if event == "call" and frame.f_globals["__name__"].startswith("dqlite"):
            calls.append(frame.f_code)

    connection, logged, calls = dbapi.connect(url, consistency=consistency), [], []
    if has_logger:
        connection.add_query_logger(logged.append)
    for _ in range(2):
        connection.execute("SELECT ?", (1,)).fetchall()

    sys.setprofile(count)
    try:
        connection.execute("SELECT ?", (1,)).fetchall()
    finally:
        sys.setprofile(None)
        connection.close()
    assert len(calls) <= max_calls
    assert len(logged) == 3 * has_logger
