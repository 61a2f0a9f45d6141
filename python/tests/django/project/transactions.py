"""Transactions beside another client. Usage: transactions.py HOST NAME OPTIONS CHECK..."""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import product
from typing import Any

import django
import pytest
from django.conf import settings
from django.core.cache import cache
from django.core.management import call_command
from django.db import OperationalError, connection, connections, models, transaction

import dqlite
from dqlite.django.reads import reading

HOST, NAME, OPTIONS, *CHECKS = sys.argv[1:]

settings.configure(
    CACHES={"default": {"BACKEND": "django.core.cache.backends.db.DatabaseCache", "LOCATION": "c"}},
    DATABASES={
        "default": {
            "ENGINE": "dqlite.django",
            "NAME": NAME,
            "HOST": HOST,
            "OPTIONS": {"busy_timeout": 0, **json.loads(OPTIONS)},
        },
        "audit": {"ENGINE": "dqlite.django", "NAME": f"{NAME}-audit", "HOST": HOST},
    },
)
django.setup()


class Item(models.Model):  # noqa: DJ008 - never shown
    """A row without a unique name, so that only a lock prevents duplicates."""

    name = models.TextField()
    n = models.IntegerField(default=0)

    class Meta:
        app_label = "shop"


def main(checks: dict[str, Any]) -> None:
    """Run each check on a table with one row."""
    with connection.schema_editor() as editor:
        editor.create_model(Item)
    for check in CHECKS:
        Item.objects.all().delete()
        Item.objects.create(name="first")
        checks[check]()
    connection.close()


def race(request: Callable[[], Any]) -> list[Any]:
    """Run a request twice, and return the results of the runs that the lock has not refused.

    The second run happens just before the first one writes.
    """
    results = []

    def run() -> None:
        try:
            results.append(request())
        except OperationalError as error:
            if "is locked" not in str(error):
                raise

    def run_and_close() -> None:
        run()
        connection.close()

    def interleave(execute, sql, *rest):
        if sql.startswith(("INSERT", "UPDATE")) and not rivals:
            with ThreadPoolExecutor() as threads:
                rivals.append(threads.submit(run_and_close).result())
        return execute(sql, *rest)

    rivals = []
    with connection.execute_wrapper(interleave):
        run()
    assert rivals
    return results


def is_locked() -> bool:
    """Return whether the write lock is taken, or the lock of a row."""
    with dqlite.connect(f"dqlite://{HOST}/{NAME}", busy_timeout=0) as other:
        try:
            other.execute("BEGIN IMMEDIATE")
        except dqlite.BusyError:
            return True
        other.execute("ROLLBACK")
        return False


def add_one(items: Any) -> None:
    """Read the row, and save it with the next number."""
    item = items.get()
    item.n += 1
    item.save()


def read_and_save() -> None:
    """Each request that commits is counted."""
    commits = race(transaction.atomic(lambda: add_one(Item.objects)))
    assert Item.objects.get().n == len(commits) == 1, commits


def cache_as_lock() -> None:
    """One caller takes over a lock that has expired."""
    call_command("createcachetable")
    cache.set("lock", "before", timeout=-10)
    added = race(lambda: cache.add("lock", "mine"))
    assert sorted(added) == [False, True], added


def get_or_create() -> None:
    """A row is created once inside `atomic`."""
    race(transaction.atomic(lambda: Item.objects.get_or_create(name="new")))
    assert Item.objects.filter(name="new").count() == 1


def update_or_create() -> None:
    """A row is created once, also without `atomic`."""
    race(lambda: Item.objects.update_or_create(name="new", defaults={"n": 1}))
    assert Item.objects.filter(name="new").count() == 1


def lock_without_autocommit() -> None:
    """select_for_update() begins the transaction."""
    transaction.set_autocommit(False)
    Item.objects.select_for_update().get()
    assert is_locked()
    transaction.commit()
    transaction.set_autocommit(True)
    assert not is_locked()


def lock_arguments() -> None:
    """select_for_update() accepts all arguments, and reads outside a transaction."""
    for given in ({}, {"nowait": True}, {"skip_locked": True}, {"of": ["self"]}, {"no_key": True}):
        items = Item.objects.select_for_update(**given)
        with transaction.atomic():
            assert items.get().name == "first"
            assert is_locked()
        assert items.get().name == "first"
        assert not is_locked()


def lock_at_beginning() -> None:
    """`atomic` holds the lock before its first statement."""
    with transaction.atomic():
        assert is_locked()
    assert not is_locked()


def lock_at_first_write() -> None:
    """Reads neither wait for a writer nor prevent a later write."""
    with dqlite.connect(f"dqlite://{HOST}/{NAME}") as other:
        other.begin()
        other.execute("UPDATE shop_item SET n = 2")
        with transaction.atomic(), transaction.atomic():
            assert Item.objects.get().n == 0
            other.commit()
            assert Item.objects.get().n == 2
            assert not is_locked()
            add_one(Item.objects)
            assert is_locked()
    assert Item.objects.get().n == 3


def savepoints() -> None:
    """Roll back to a savepoint that was created before the transaction had written anything."""
    with transaction.atomic():
        outer = transaction.savepoint()
        add_one(Item.objects)
        inner = transaction.savepoint()
        add_one(Item.objects)
        transaction.savepoint_rollback(inner)
        assert Item.objects.get().n == 1
        transaction.savepoint_rollback(outer)
        assert Item.objects.get().n == 0
        add_one(Item.objects)
        transaction.savepoint_commit(outer)
    assert Item.objects.get().n == 1


def ask(sql: str) -> Any:
    """Return the first cell of a query."""
    with connection.cursor() as cursor:
        return cursor.execute(sql).fetchone()[0]


def lose_session() -> None:
    """End the session as a failover does."""
    connection.connection._core.session.terminate()  # noqa: SLF001 - nothing public does

    # The node releases the lock a moment later, and no connection here waits for a lock.
    while is_locked():
        time.sleep(0.01)


def foreign_keys() -> None:
    """Foreign keys stay on in `atomic`, and stay off in a migration that loses its session."""
    with transaction.atomic():
        assert not connection.disable_constraint_checking()
    assert ask("PRAGMA foreign_keys") == 1
    with connection.schema_editor(atomic=False):
        lose_session()
        assert ask("PRAGMA foreign_keys") == 0
    lose_session()
    assert ask("PRAGMA foreign_keys") == 1


def editor_without_the_lock() -> None:
    """A migration that cannot begin leaves the foreign keys on."""
    with dqlite.connect(f"dqlite://{HOST}/{NAME}") as other, other.transaction():
        with pytest.raises(OperationalError, match="is locked"):
            connection.schema_editor().__enter__()
        assert ask("PRAGMA foreign_keys") == 1


def editor_in_atomic() -> None:
    """A block does not end quietly if it has caught the failover of an editor."""

    @transaction.atomic
    def work() -> None:
        add_one(Item.objects)
        with contextlib.suppress(OperationalError), connection.schema_editor():
            end_by_failover()

    with connection.constraint_checks_disabled(), pytest.raises(OperationalError):
        work()
    assert ask("PRAGMA foreign_keys") == 1


def lost_transaction() -> None:
    """A block that ignores the loss of its session commits nothing."""
    errors = []
    try:
        with transaction.atomic():
            add_one(Item.objects)
            lose_session()
            with contextlib.suppress(django.db.Error):
                Item.objects.count()
            Item.objects.create(name="second")
    except django.db.Error as error:
        errors.append(error)
    assert errors
    assert list(Item.objects.values_list("name", "n")) == [("first", 0)]


def ignored_rollback() -> None:
    """A block that ignores a conflict, which has rolled it back, commits nothing."""
    with contextlib.suppress(OperationalError), transaction.atomic():
        add_one(Item.objects)
        with contextlib.suppress(django.db.IntegrityError), connection.cursor() as cursor:
            cursor.execute("INSERT OR ROLLBACK INTO shop_item SELECT * FROM shop_item")
        Item.objects.create(name="second")
    assert list(Item.objects.values_list("name", "n")) == [("first", 0)]


def end_by_conflict() -> None:
    """Let another client change what a concurrent transaction has read, and take the lock."""
    Item.objects.get(name="first")
    with dqlite.connect(f"dqlite://{HOST}/{NAME}") as other:
        other.execute("UPDATE shop_item SET n = n + 1")
    ask("PRAGMA user_version")


def end_by_failover() -> None:
    """Lose the session in a statement."""
    lose_session()
    Item.objects.count()


def end_by_trigger() -> None:
    """Run a statement that rolls the transaction back."""
    ask("INSERT OR ROLLBACK INTO shop_item SELECT * FROM shop_item")


def endings() -> dict[Callable[[], None], str]:
    """Return the ways to end a transaction in this mode, and a part of the text of each error."""
    found = {end_by_failover: "was lost", end_by_trigger: "UNIQUE constraint failed"}
    if connection.is_concurrent():
        found[end_by_conflict] = "is locked"
    return found


def catchers() -> list[Any]:
    """Return the blocks in which Django and libraries run a statement whose error they catch."""
    return [
        contextlib.nullcontext,
        transaction.atomic,
        partial(transaction.atomic, savepoint=False),
        transaction.mark_for_rollback_on_error,
    ]


def write_and_ignore(end: Callable[[], None], catcher: Any) -> None:
    """Write a row, and catch the error that ends the transaction."""
    if end is end_by_conflict:
        # The node would soon lock the transactions that begin alike, and none would conflict.
        ask(f"SELECT 1 AS n{uuid.uuid4().hex}")
    Item.objects.create(name="lost")
    with contextlib.suppress(django.db.Error), catcher():
        end()


def names() -> list[str]:
    """Return the names of all rows."""
    return list(Item.objects.values_list("name", flat=True))


def caught_error_is_raised_at_the_end() -> None:
    """The outermost block raises the first error, wherever that error was caught."""
    middles = [contextlib.nullcontext, transaction.atomic]
    for (end, text), catcher, middle in product(endings().items(), catchers(), middles):
        hooks: list[bool] = []
        with pytest.raises(OperationalError, match=text), transaction.atomic():
            transaction.on_commit(partial(hooks.append, True))
            with middle():
                write_and_ignore(end, catcher)
        assert (names(), hooks) == (["first"], []), (end, catcher, middle)


def caught_error_is_raised_by_commit() -> None:
    """Without autocommit, commit() raises the first error."""
    for (end, text), catcher in product(endings().items(), catchers()):
        transaction.set_autocommit(False)
        write_and_ignore(end, catcher)
        with pytest.raises(OperationalError, match=text):
            transaction.commit()
        transaction.rollback()
        transaction.set_autocommit(True)
        assert names() == ["first"]


def requested_rollback_is_quiet() -> None:
    """set_rollback(True) ends its own block quietly, but no block around it."""
    for (end, text), catcher in product(endings().items(), catchers()):
        with transaction.atomic():
            write_and_ignore(end, catcher)
            transaction.set_rollback(True)

        with pytest.raises(OperationalError, match=text), transaction.atomic():
            Item.objects.create(name="outer")
            with transaction.atomic():
                write_and_ignore(end, catcher)
                transaction.set_rollback(True)

            # After the error, Django creates no savepoint for this block.
            with transaction.atomic():
                transaction.set_rollback(True)
        assert names() == ["first"]


def first_write_fails_alone() -> None:
    """A block that had not written goes on after an inner block has raised."""
    with transaction.atomic():
        with pytest.raises(OperationalError), transaction.atomic():
            Item.objects.create(name="lost")
            end_by_failover()
        Item.objects.create(name="second")
    assert names() == ["first", "second"]


def middle_block_keeps_its_error() -> None:
    """The requests of inner blocks do not roll the block around them back quietly."""
    with (
        pytest.raises(OperationalError, match="was lost"),
        transaction.atomic(),
        transaction.atomic(),
    ):
        Item.objects.create(name="lost")
        for step in (end_by_failover, Item.objects.count):
            with transaction.atomic():
                try:
                    step()
                except django.db.Error:
                    transaction.set_rollback(True)
    assert names() == ["first"]


def run_atomic_may_roll_back_in_a_test_case() -> None:
    """A TestCase has blocks of its own around the call."""
    from dqlite.django.retry import run_atomic  # noqa: PLC0415 - needs the settings

    block = transaction.atomic()
    block._from_testcase = True  # noqa: SLF001 - as a TestCase does
    with block:
        assert run_atomic(lambda: (add_one(Item.objects), transaction.set_rollback(True)))
        assert Item.objects.get().n == 0


def run_atomic_returns_only_after_a_commit() -> None:
    """A failover that the work has caught is retried. Other caught errors are raised."""
    from dqlite.django.retry import run_atomic  # noqa: PLC0415 - needs the settings

    def work(failures: list[Any], goes_on: bool) -> int:
        if failures:
            write_and_ignore(*failures.pop())
            if not goes_on:
                return 0
        return Item.objects.create(name="second").pk

    for number, (catcher, goes_on) in enumerate(product(catchers(), [False, True])):
        key = run_atomic(work, [(end_by_failover, catcher)], goes_on, token=str(number))
        assert Item.objects.filter(pk=key).delete()[0] == 1, (catcher, goes_on)

    with pytest.raises(OperationalError, match="UNIQUE"):
        run_atomic(work, [(end_by_trigger, transaction.atomic)], False)

    duplicate = partial(Item.objects.create, pk=Item.objects.get().pk)
    with pytest.raises(transaction.TransactionManagementError):
        run_atomic(work, [(duplicate, contextlib.nullcontext)], False)

    assert run_atomic(lambda: (add_one(Item.objects), transaction.set_rollback(True)))
    assert list(Item.objects.values_list("name", "n")) == [("first", 0)]


def token_repeats_no_write_to_another_alias() -> None:
    """A failover is retried only if it has rolled back the write to the other alias, too."""
    from dqlite.django.retry import run_atomic  # noqa: PLC0415 - needs the settings

    with connections["audit"].schema_editor() as editor:
        editor.create_model(Item)
    audit, block = Item.objects.using("audit"), partial(transaction.atomic, "audit")

    def work(name: str, around_write: Any, around_all: Any, failures: list[Any]) -> None:
        with around_all():
            with around_write():
                audit.create(name=name)
            if failures:
                failures.pop()()

    nothing = contextlib.nullcontext
    run_atomic(work, "rolled back", nothing, block, [end_by_failover], token="rolled back")
    for name, around_write in ("alone", nothing), ("committed", block):
        with pytest.raises(OperationalError, match="another alias") as raised:
            run_atomic(work, name, around_write, nothing, [end_by_failover], token=name)
        assert isinstance(raised.value.__cause__, dqlite.OutcomeUnknownError)

    assert list(audit.values_list("name", flat=True)) == ["rolled back", "alone", "committed"]

    wrappers = connections["audit"].execute_wrappers
    run_atomic(wrappers.append, print, token="wrapper")
    assert wrappers == [print]


def hooks_after_a_lost_commit() -> None:
    """The functions of `on_commit` run once, whether or not the unanswered commit took effect."""
    from dqlite.django.retry import run_atomic  # noqa: PLC0415 - needs the settings

    def lose_answer(end: str) -> None:
        del connection.commit
        getattr(connection, end)()
        lost = dqlite.AmbiguousCommitError("no answer", outcome="unknown", retry="no")
        with connection.wrap_database_errors:
            raise lost

    def work(ends: list[str]) -> None:
        add_one(Item.objects)
        transaction.on_commit(lambda: seen.append(Item.objects.get().n))
        if ends:
            connection.commit = partial(lose_answer, ends.pop())

    seen: list[int] = []
    for end in "commit", "rollback":
        run_atomic(work, [end], token=end)
        run_atomic(work, [], token=end, if_applied=None)
    assert seen == [1, 2]


def read_and_change_nothing() -> None:
    """Send four statements or transactions that commit nothing."""
    Item.objects.get()
    Item.objects.filter(name="absent").update(n=1)
    with connection.cursor() as cursor:
        cursor.executemany("DELETE FROM shop_item WHERE n = %s", [[1], [2]])
    with transaction.atomic():
        Item.objects.filter(name="absent").update(n=1)
        Item.objects.get()


def linearizable_block() -> None:
    """Do the same at this level, and then once more at the default level."""
    with reading("linearizable"):
        read_and_change_nothing()
    read_and_change_nothing()


def concurrent_inserts() -> None:
    """Inserts and counters do not conflict, and select_for_update() takes the lock."""

    @transaction.atomic
    def order() -> list[int]:
        made = [Item.objects.create(name="a"), *Item.objects.bulk_create([Item(), Item()])]
        Item.objects.filter(name="first").update(n=models.F("n") + 1)
        assert not is_locked()
        return [item.pk for item in made]

    first, second = race(order)
    assert Item.objects.filter(pk__in=first + second).count() == 6
    with transaction.atomic():
        Item.objects.create(name="a")
        assert Item.objects.select_for_update().get(name="first").n == 2
        assert is_locked()


def concurrent_retry() -> None:
    """The attempt after a conflict holds the lock."""
    from dqlite.django.retry import run_atomic  # noqa: PLC0415 - needs the settings

    locked = []

    def work() -> None:
        add_one(Item.objects)
        locked.append(is_locked())

    race(lambda: run_atomic(work))
    assert (locked, Item.objects.get().n) == ([False, False, True], 2)


def autocommit_after_conflict() -> None:
    """A repeated commit never reports success for a lost transaction. A rollback ends that."""
    for commit in (transaction.commit, partial(transaction.set_autocommit, True)):
        transaction.set_autocommit(False)
        Item.objects.create(name="lost")
        with transaction.atomic():
            Item.objects.get(name="first")
            transaction.on_commit(partial(pytest.fail, "nothing was committed"))

        with dqlite.connect(f"{HOST}/{NAME}") as other:
            other.execute("UPDATE shop_item SET n = n + 1")
        with pytest.raises(OperationalError, match="is locked"):
            commit()
        with pytest.raises(Exception, match="cannot be repeated"):
            transaction.set_autocommit(True)

        transaction.rollback()
        transaction.set_autocommit(True)
        with transaction.atomic():
            Item.objects.create(name="kept")

    connection.close()
    assert [item.name for item in Item.objects.order_by("pk")] == ["first", "kept", "kept"]


def autocommit_after_timeout() -> None:
    """The transaction of a failed commit stays open, so the program can try again."""
    commits = (transaction.commit, partial(transaction.set_autocommit, True))
    for count, commit in enumerate(commits, start=2):
        transaction.set_autocommit(False)
        Item.objects.create(name="second")
        with (
            dqlite.connect(f"{HOST}/{NAME}") as other,
            other.transaction(),
            pytest.raises(OperationalError, match="is locked"),
        ):
            commit()

        Item.objects.filter(name="second").update(n=7)
        transaction.set_autocommit(True)
        assert (Item.objects.count(), Item.objects.filter(n=7).count()) == (count, count - 1)


def blocks_of_django() -> None:
    """The blocks of Django's own calls hold the lock, unless a block of the program is around."""
    locked = []

    def watch(execute, sql, *rest):
        result = execute(sql, *rest)
        if sql.startswith(("INSERT", "UPDATE", "DELETE")):
            locked.append(is_locked())
        return result

    def calls() -> None:
        item, _ = Item.objects.get_or_create(name="new")
        Item.objects.bulk_update([item], ["n"])
        Item.objects.filter(name="new").delete()

    with connection.execute_wrapper(watch):
        calls()
        transaction.atomic(calls)()
        with transaction.atomic():
            calls()
    assert locked == [True] * 3 + [False] * 6, locked


def token_has_its_time() -> None:
    """A token without the time of its use would be removed as an old one."""
    from dqlite.django.retry import run_atomic  # noqa: PLC0415 - needs the settings

    run_atomic(Item.objects.get, token="order 1")
    with connection.cursor() as cursor:
        cursor.execute("SELECT unixepoch() - at FROM _dqlite_tokens")
        assert 0 <= cursor.fetchone()[0] < 86400


def killed_work_runs_once() -> None:
    """`run_atomic` does not undo the order of an administrator."""
    from dqlite.django.retry import run_atomic  # noqa: PLC0415 - needs the settings

    runs = []

    def work() -> None:
        runs.append(Item.objects.all().delete())
        if len(runs) == 1:
            with dqlite.Client(HOST) as client:
                (own,) = (it for it in client.sessions() if it.database == NAME and it.holds_lock)
            subprocess.run([sys.executable, "-m", "dqlite", "kill", HOST, str(own.id)], check=True)

    with pytest.raises(OperationalError, match="administrator"):
        run_atomic(work)
    assert (len(runs), Item.objects.count()) == (1, 1)


if __name__ == "__main__":
    main(globals())
