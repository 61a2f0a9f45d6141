"""Round trips and Python calls, which do not depend on the speed of the machine."""

import json
import re
import subprocess
import sys
from pathlib import Path

PROGRAM = Path(__file__).parent / "project" / "cost.py"


def run(relay, database, **options):
    """Return the round trips of each request, and the Python calls of a query."""
    command = [sys.executable, PROGRAM, relay.url(database), json.dumps(options)]
    calls = int(subprocess.run(command, stdout=subprocess.PIPE, timeout=60, check=True).stdout)

    # For each request, whether each of its round trips begins the transaction.
    requests, flights = {}, []
    for flight in relay.flights:
        if found := re.search(rb"next: (\w+)", flight):
            flights = requests[found[1].decode()] = []
        else:
            flights.append(b"BEGIN IMMEDIATE" in flight)
    return requests, calls


def test_requests_have_few_round_trips_and_a_query_few_calls(relay, database):
    requests, calls = run(relay, database, isolation_level="read committed")

    assert requests["page"] == [False] * 20
    assert requests["order"] == [False] * 3 + [True] + [False] * 5
    assert requests["locked_change"] == [True, False, False]
    assert requests["nested_block"] == [True, False, False, False]
    assert calls <= 100


def test_lock_is_made_firm_by_at_most_one_round_trip(relay, database):
    requests, calls = run(relay, database)

    assert requests["page"] == [False] * 20
    assert requests["order"] == [True] + [False] * 9
    assert requests["repeated_lock"] == [True] + [False] * 5
    assert requests["lock_after_write"] == [True] + [False] * 3
    assert calls <= 100
