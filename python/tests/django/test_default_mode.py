"""Settings that name no mode; the checks are in `project/default_mode.py`."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

import dqlite
from dqlite.testing import Cluster, free_addresses

PROGRAM = Path(__file__).parent / "project" / "default_mode.py"
SECRET = "b7e4a90c52d1436f8e0b6fd93c7a1258"

OF_REQUESTS = (
    "last_ticket_is_sold_once",
    "report_yields_and_keeps_its_snapshot",
    "page_takes_no_lock",
    "page_may_write",
    "page_explains_its_conflict",
    "page_locks_for_update",
    "only_the_block_of_a_page_is_deferred",
)


def check(*checks, server="wsgi", **database):
    """Run checks in one process, with these settings of the database."""
    command = [sys.executable, str(PROGRAM), json.dumps(database), server, *checks]
    done = subprocess.run(command, capture_output=True, text=True, timeout=110, check=False)
    assert done.returncode == 0, done.stderr


@pytest.fixture
def remote(server, database):
    return {"HOST": server.address, "NAME": database}


def test_block_that_has_yielded_commits_only_on_unchanged_reads(remote):
    check("yielded_block_may_write", "conflict_says_why", "caught_conflict_stays", **remote)


def test_write_and_select_for_update_make_the_lock_firm(remote):
    check("firm_lock_stays", "lock_is_not_counted_as_a_query", **remote)


def test_migration_and_run_atomic_never_yield(remote):
    check("own_blocks_are_firm", "run_atomic_retries_a_conflict", **remote)


def test_block_without_autocommit_has_the_same_lock(remote):
    check("block_without_autocommit", **remote)


def test_block_that_cannot_get_the_lock_may_read(remote):
    check("reader_needs_no_lock", "second_alias_reads_inside_a_block_that_writes", **remote)


def test_read_only_credential_may_select_for_update(tmp_path, monkeypatch):
    secret = tmp_path / "secret"
    secret.touch(0o600)
    secret.write_text(SECRET)
    issue = [sys.executable, "-m", "dqlite", "secret", "issue", "--name=reports", "--read-only"]
    credential = subprocess.check_output([*issue, secret], text=True).strip()
    monkeypatch.setenv("READ_ONLY_CREDENTIAL", credential)

    (address,) = free_addresses(1)
    with dqlite.Node(address, tmp_path / "node", secret=SECRET):
        check("credential_needs_no_lock", HOST=address, NAME="app", OPTIONS={"secret": SECRET})


def test_only_named_modes_wait_five_seconds(remote):
    check("waits", **remote)


@pytest.mark.long
def test_writer_outwaits_the_timeout_of_the_node(remote):
    check("writer_outwaits_the_node", **remote)


def test_pages_with_a_cache_in_the_database_have_no_conflict(remote):
    check("pages_with_a_cache_in_the_database_take_turns", **remote)


def test_page_locks_for_update_on_a_leader_that_ignores_the_request(remote):
    check("page_locks_for_update_without_the_request", **remote)


def test_named_mode_applies_to_pages(remote):
    check("page_has_the_lock", OPTIONS={"transaction_mode": "IMMEDIATE"}, **remote)


@pytest.mark.long
@pytest.mark.parametrize("interface", ["wsgi", "asgi", "client"])
def test_requests_to_a_separate_cluster(remote, interface):
    check(*OF_REQUESTS, server=interface, **remote)


@pytest.mark.long
@pytest.mark.cluster
@pytest.mark.timeout(120)
@pytest.mark.parametrize("interface", ["wsgi", "asgi"])
def test_requests_on_the_machine_of_a_follower(tmp_path, until, interface):
    (own,) = free_addresses(1)
    data = tmp_path / "data"
    options = {"data_dir": str(data), "node": {"address": own, "shared_linger": 0}}

    with Cluster(tmp_path / "others", size=2) as others:
        others.wait_for_leader()
        settings = {"HOST": [*others.addresses, own], "NAME": "app", "OPTIONS": options}
        check("page_stays_on_its_machine", *OF_REQUESTS, server=interface, **settings)
        until(lambda: not (data / "workers.sock").exists())
