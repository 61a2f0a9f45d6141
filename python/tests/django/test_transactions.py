"""Django's transactions beside another client; the checks are in `project/transactions.py`."""

from __future__ import annotations

import json
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import dqlite
from dqlite.testing import free_addresses

PROGRAM = Path(__file__).parent / "project" / "transactions.py"
AT_FIRST_WRITE = PROGRAM.with_name("read_committed.py")
READ_COMMITTED = {"isolation_level": "read committed"}

Check = Callable[..., None]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dqlite.Node]:
    """A node that refuses a second writer at once."""
    (address,) = free_addresses(1)
    with dqlite.Node(address, tmp_path_factory.mktemp("node"), busy_timeout_ms=0) as started:
        yield started


@pytest.fixture
def check(node: dqlite.Node) -> Check:
    """Runs checks in one process, with these OPTIONS."""

    def run(*checks: str, program: Path = PROGRAM, **options: object) -> None:
        command = [
            sys.executable,
            str(program),
            node.address,
            uuid.uuid4().hex,
            json.dumps(options),
        ]
        done = subprocess.run(
            [*command, *checks], capture_output=True, text=True, timeout=50, check=False
        )
        assert done.returncode == 0, done.stderr

    return run


RACES = ("read_and_save", "cache_as_lock", "get_or_create", "update_or_create")


@pytest.mark.long
@pytest.mark.parametrize(
    "options",
    [
        {"transaction_mode": "IMMEDIATE"},
        {"transaction_mode": "exclusive"},
        {"transaction_mode": "IMMEDIATE", "consistency": "local"},
    ],
    ids=str,
)
def test_atomic_locks_at_its_beginning_and_loses_no_update(check: Check, options: dict) -> None:
    check(*RACES, "lock_at_beginning", **options)


@pytest.mark.long
@pytest.mark.parametrize(
    "options", [{}, {"transaction_mode": None}, {"consistency": "local"}], ids=str
)
def test_default_mode_loses_no_update(check: Check, options: dict) -> None:
    check(*RACES, **options)


def test_deferred_atomic_refuses_the_write_after_a_stale_read(check: Check) -> None:
    check(*RACES, transaction_mode="DEFERRED")


def test_run_atomic_does_not_repeat_a_killed_transaction(check: Check) -> None:
    check("killed_work_runs_once")


def test_atomic_cannot_continue_after_a_conflict_has_rolled_it_back(check: Check) -> None:
    check("ignored_rollback")


@pytest.mark.long
@pytest.mark.parametrize(
    "options", [{}, {"transaction_mode": "CONCURRENT"}, READ_COMMITTED], ids=str
)
def test_ended_transaction_never_ends_quietly(check: Check, options: dict) -> None:
    check(
        "caught_error_is_raised_at_the_end",
        "caught_error_is_raised_by_commit",
        "requested_rollback_is_quiet",
        "middle_block_keeps_its_error",
        "run_atomic_may_roll_back_in_a_test_case",
        "run_atomic_returns_only_after_a_commit",
        **options,
    )


def test_read_committed_survives_a_failover_in_its_first_inner_block(check: Check) -> None:
    check("first_write_fails_alone", **READ_COMMITTED)


@pytest.mark.parametrize("mode", [None, "IMMEDIATE", "DEFERRED"])
def test_select_for_update_locks_with_any_argument(check: Check, mode: str | None) -> None:
    check("lock_arguments", "lock_without_autocommit", transaction_mode=mode)


@pytest.mark.parametrize("options", [{}, READ_COMMITTED], ids=str)
def test_savepoints_and_lost_sessions_keep_the_data_whole(check: Check, options: dict) -> None:
    check("savepoints", "lost_transaction", "foreign_keys", **options)


@pytest.mark.long
@pytest.mark.parametrize("options", [{}, READ_COMMITTED])
def test_linearizable_level_confirms_statements_and_transactions(
    check: Check, node: dqlite.Node, log_of: Any, options: dict[str, str]
) -> None:
    log = log_of(node.address)
    check("read_and_change_nothing", **options)
    usual = log.growth()
    check("linearizable_block", **options)
    assert log.growth() == usual + 4


def test_run_atomic_stores_the_time_of_its_token(check: Check) -> None:
    check("token_has_its_time")


@pytest.mark.long
def test_run_atomic_with_a_token_repeats_no_write_to_another_alias(check: Check) -> None:
    check("token_repeats_no_write_to_another_alias")


@pytest.mark.long
def test_run_atomic_calls_the_hooks_of_an_unanswered_commit(check: Check) -> None:
    check("hooks_after_a_lost_commit")


@pytest.mark.parametrize("name", ["editor_without_the_lock", "editor_in_atomic"])
def test_failed_editor_leaves_the_connection_as_it_was(check: Check, name: str) -> None:
    check(name)


def test_blocks_of_djangos_own_calls_are_not_concurrent(check: Check) -> None:
    check("blocks_of_django", transaction_mode="CONCURRENT")


@pytest.mark.long
def test_concurrent_mode_loses_no_update(check: Check) -> None:
    own = ("concurrent_inserts", "concurrent_retry", "savepoints", "foreign_keys")
    check(*RACES, *own, "autocommit_after_conflict", transaction_mode="CONCURRENT")


@pytest.mark.long
def test_commit_can_be_repeated_after_a_timeout_of_the_lock(check: Check) -> None:
    check("autocommit_after_timeout", transaction_mode="CONCURRENT")


def test_read_committed_has_no_conflict_and_obeys_locks_and_rollbacks(check: Check) -> None:
    check(
        *("lock_in_subquery", "reported_locks", "rollback_undoes_each_first_write"),
        *("lost_race_of_an_insert", "manual_transaction", "each_block_runs_once"),
        *("queries_are_logged_as_on_postgresql", "settings_are_checked"),
        *("job_is_not_completed_inside_a_block", "update_or_create_locks_an_existing_row"),
        program=AT_FIRST_WRITE,
        **READ_COMMITTED,
    )


def test_read_committed_begins_at_the_first_write_and_keeps_errors(check: Check) -> None:
    check(
        *("lock_at_first_write", "lock_without_autocommit", "savepoints"),
        *("foreign_keys", "caught_error_is_raised_at_the_end", "caught_error_is_raised_by_commit"),
        **READ_COMMITTED,
    )


@pytest.mark.parametrize("mode", ["DEFERRED", "CONCURRENT"])
def test_subquery_takes_its_lock(check: Check, mode: str) -> None:
    check("lock_in_subquery", program=AT_FIRST_WRITE, transaction_mode=mode)


def test_thread_does_not_wait_for_its_own_lock(check: Check) -> None:
    check("second_alias_fails_at_once", program=AT_FIRST_WRITE)


def test_read_committed_locks_the_rows_of_a_query(check: Check) -> None:
    check(
        *("queries_lock_their_rows", "options_of_a_lock", "second_alias_writes"),
        "serializable_work_takes_the_write_lock",
        program=PROGRAM.with_name("row_locks.py"),
        **READ_COMMITTED,
    )
