# pyright: basic
# ruff: noqa: SLF001 - `_meta` is documented
"""Decides which tables and columns are copied, from the models and from both catalogs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from django.apps import apps
from django.core.management.base import CommandError
from django.db import connections, router
from django.db.backends.utils import truncate_name
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.recorder import MigrationRecorder

from dqlite.django._copy.databases import Database, Stored
from dqlite.django._copy.table import Column, Table
from dqlite.django._copy.values import codec, kind_of, stored_field

Pairs = Sequence[tuple[Table, Table]]
"""Each table in the source and in the target."""

_NAME_LIMIT: Final = 63
"""PostgreSQL's."""

_SEARCH_INDEXES: Final = {"modelsearch.IndexEntry", "wagtailsearch.IndexEntry"}
"""They have text in SQLite and vectors in PostgreSQL, and neither gives the other."""

_UNDER_ITS_ALIAS: Final = 'while it has the alias by which your site uses it, such as "default"'
"""Routers go by the alias, and many data migrations write to the default one."""


class Plan(NamedTuple):
    """What a copy does."""

    tables: Pairs
    omitted: list[str]
    """What the source has beside them, and why it is not copied."""


class _Catalog:
    """Finds the tables of a database by the names that models have for them."""

    def __init__(self, database: Database) -> None:
        self.tables = database.tables()
        self._by_name = {_short(table.name): table for table in self.tables}

    def find(self, model: Any) -> Stored | None:
        """Return the table of a model.

        If PostgreSQL was the default alias during `migrate`, Django has shortened a long name with
        a hash. Otherwise PostgreSQL has cut it off.
        """
        name = model._meta.db_table.strip('"')
        return self._by_name.get(_short(name)) or self._by_name.get(name[:_NAME_LIMIT])


def refuse_one_database(source: str, target: str) -> None:
    """Refuse two aliases of one database. Their settings may differ, as with a proxy."""
    if connections[source].display_name != connections[target].display_name:
        return

    times = _times_of_migrations(source)
    if times and times == _times_of_migrations(target):
        text = (
            "they are one database, or one is a clone of the other, because each migration has the "
            "same time in both. Check their settings, and let `migrate` create the target's tables"
        )
        raise CommandError(text)


def _times_of_migrations(alias: str) -> dict[Any, Any]:
    records: Any = MigrationRecorder(connections[alias]).applied_migrations()
    return {name: record.applied for name, record in records.items()}


def check_migrations(source: str, target: str) -> None:
    """Refuse databases at different migrations. Each keeps its own ``django_migrations``."""
    pending = {alias: _pending_migrations(alias) for alias in (source, target)}

    for alias, other in (target, source), (source, target):
        if lacking := sorted(pending[alias] - pending[other]):
            more = f" and {len(lacking) - 1} more" if len(lacking) > 1 else ""
            text = (
                f"{alias!r} lacks the migration {lacking[0]}{more}, which {other!r} has. Run "
                f"`manage.py migrate` on it, {_UNDER_ITS_ALIAS}"
            )
            raise CommandError(text)


def _pending_migrations(alias: str) -> set[str]:
    """Ask Django, because the records may differ for squashed migrations and removed apps."""
    executor = MigrationExecutor(connections[alias])
    plan = executor.migration_plan(executor.loader.graph.leaf_nodes())
    return {str(migration) for migration, _ in plan}


def make_plan(source: Database, target: Database) -> Plan:
    """Pair the tables that a model covers and that both databases have."""
    in_source, in_target = _Catalog(source), _Catalog(target)
    tables, omitted = [], source.other_data()

    uncovered = {table.name for table in in_source.tables} - {"django_migrations"}
    for model in _models(target):
        old, new = in_source.find(model), in_target.find(model)
        if old is None or old.name not in uncovered:
            continue
        uncovered.remove(old.name)

        fields = _fields(model, source)
        if reason := _reason_to_omit(model, fields, (source, old), (target, new)):
            omitted.append(f"{old.name}: {reason}")
            continue

        assert new is not None  # noqa: S101 - that is a reason to omit it
        both = [source.connection, target.connection]
        kinds = {field: kind_of(stored_field(field), both) for field in fields}
        pair = _table_in(source, model, old, kinds), _table_in(target, model, new, kinds)
        tables.append(pair)

        others = old.columns.keys() - {column.name for column in pair[0].columns}
        omitted += [f"{old.name}.{name}: no field covers this column" for name in others]

    if not tables:
        text = (
            f"{source.alias!r} and {target.alias!r} have no table of a model in common. Check "
            "their settings, and that your routers let `migrate` create tables in the target"
        )
        raise CommandError(text)

    omitted += [f"{name}: no model covers this table" for name in uncovered]
    return Plan(tables, sorted(omitted))


def _table_in(database: Database, model: Any, stored: Stored, kinds: dict[Any, str]) -> Table:
    """Return a model's table in a database, with the columns of these fields."""
    columns = []
    for field, kind in kinds.items():
        name = _column_name(field, stored) or field.column
        conversions = codec(stored_field(field), kind, database.connection)
        columns.append(Column(name, field, kind, conversions))
    return Table(database, model, stored.name, columns)


def _models(target: Database) -> list[Any]:
    """Return the models with a table, parents first: a key from RunSQL may not be deferrable."""
    found = [it for it in apps.get_models(include_auto_created=True) if not it._meta.proxy]
    ordered, waiting = [], set(found)

    def add(model: Any) -> None:
        if model in waiting:
            waiting.remove(model)
            for field in model._meta.local_concrete_fields:
                if field.is_relation:
                    add(field.related_model._meta.concrete_model)
            ordered.append(model)

    for model in found:
        add(model)

    # Models may share the name of a table: an unmanaged one may have only some of its columns, and
    # a router may keep one in another database. That of the target's `migrate` counts.
    managed = {model._meta.db_table for model in found if _is_managed(model, target)}
    return [it for it in ordered if _is_managed(it, target) or it._meta.db_table not in managed]


def _is_managed(model: Any, target: Database) -> bool:
    """Return whether `migrate` makes this model's table in the target.

    Never ask about the source. It has another alias during the copy, which no router knows.
    """
    options = model._meta
    return options.can_migrate(target.connection) and router.allow_migrate_model(
        target.alias, model
    )


def _fields(model: Any, source: Database) -> list[Any]:
    """Return the fields of the model's own table, without those that the database computes."""
    return [
        field
        for field in model._meta.local_concrete_fields
        if not field.generated and field.db_type(source.connection) is not None
    ]


def _reason_to_omit(
    model: Any, fields: list[Any], old: tuple[Database, Stored], new: tuple[Database, Stored | None]
) -> str | None:
    """Return why a table is left out. Raise if `migrate` should have made what is missing."""
    if model._meta.label in _SEARCH_INDEXES:
        return "a search index, whose model depends on the database; build it again"

    target, _ = new
    for database, stored in old, new:
        alias, options = database.alias, model._meta

        if stored is None:
            lacking = f"the table {options.db_table}"
        elif absent := [it.column for it in fields if _column_name(it, stored) is None]:
            lacking = f"the column {stored.name}.{absent[0]}"
        else:
            continue

        if not _is_managed(model, target):
            return (
                f"{alias!r} lacks {lacking}, and `migrate` does not manage {options.label} in "
                f"{target.alias!r}"
            )

        text = (
            f"{alias!r} lacks {lacking} of {options.label}. Run `manage.py makemigrations`, and "
            f"then `manage.py migrate --run-syncdb` on that database, {_UNDER_ITS_ALIAS}"
        )
        raise CommandError(text)

    return None


def _column_name(field: Any, stored: Stored) -> str | None:
    name = field.column.strip('"')
    return next((it for it in (name, name[:_NAME_LIMIT]) if it in stored.columns), None)


def _short(name: str) -> str:
    return truncate_name(name, _NAME_LIMIT)
