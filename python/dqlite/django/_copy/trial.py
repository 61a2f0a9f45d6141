# pyright: basic
"""Runs ``migrate`` on a database in memory, out of reach of the project's real data."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import ExitStack, contextmanager, redirect_stdout
from functools import partial
from io import StringIO
from typing import Any, Final, NoReturn
from unittest.mock import patch

from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.core.management.commands import migrate
from django.db import connections
from django.db.backends.sqlite3.base import DatabaseWrapper
from django.db.models import signals
from django.test.utils import override_settings

from dqlite.django import _private
from dqlite.django._copy.databases import Database, SQLite

_IN_MEMORY: Final = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:", "OPTIONS": {}}
_MODEL_SIGNALS: Final = [it for it in vars(signals).values() if isinstance(it, signals.ModelSignal)]
_CACHING_MODELS: Final = {"contenttypes.ContentType", "sites.Site"}


@contextmanager
def migrated(alias: str, *, runs_migrations: bool) -> Generator[Database]:
    """Yield a new database after its ``migrate`` under this alias.

    Without `runs_migrations`, it has only the rows of ``post_migrate``, as after ``flush``.
    """
    scratch = DatabaseWrapper({**connections[alias].settings_dict, **_IN_MEMORY}, alias)

    with ExitStack() as stack:
        stack.callback(lambda: scratch.connection and scratch.connection.close())
        stack.enter_context(_in_place_of_all_aliases(scratch))
        stack.enter_context(_without_other_effects())
        if not runs_migrations:
            no_modules = dict.fromkeys(app.label for app in apps.get_app_configs())
            stack.enter_context(override_settings(MIGRATION_MODULES=no_modules))

        options = {"run_syncdb": True, "interactive": False, "verbosity": 0}
        call_command(migrate.Command(), database=alias, **options)
        yield SQLite(scratch)


@contextmanager
def _in_place_of_all_aliases(scratch: Any) -> Generator[None]:
    """Many data migrations write to the default alias, and some look at its ENGINE."""
    real = {alias: connections[alias] for alias in connections}

    with ExitStack() as stack:
        # A module may have kept a connection or a cursor since its import.
        for connection in real.values():
            stack.enter_context(_private.wrapping_statements(connection, _refuse_statement))

        in_memory = dict.fromkeys(real, scratch.settings_dict)
        stack.enter_context(patch.dict(connections.settings, in_memory))
        try:
            _clear_cached_rows()
            for alias in real:
                connections[alias] = scratch
            yield
        finally:
            for alias, connection in real.items():
                connections[alias] = connection
            _clear_cached_rows()


def _refuse_statement(*_: Any) -> NoReturn:
    text = "the project has kept a connection to a real database, and uses it during `migrate`"
    raise RuntimeError(text)


def _clear_cached_rows() -> None:
    for model in apps.get_models():
        if model._meta.label in _CACHING_MODELS:  # noqa: SLF001 - documented
            model.objects.clear_cache()


@contextmanager
def _without_other_effects() -> Generator[None]:
    no_cache = {"BACKEND": "django.core.cache.backends.dummy.DummyCache"}
    files = {"BACKEND": "django.core.files.storage.InMemoryStorage"}
    no_mail = "django.core.mail.backends.dummy.EmailBackend"

    mail: dict[str, Any] = {"EMAIL_BACKEND": no_mail}
    if hasattr(settings, "MAILERS"):  # Django 6.1 then ignores EMAIL_BACKEND
        mail = {"MAILERS": {name: {"BACKEND": no_mail} for name in settings.MAILERS}}

    harmless = override_settings(
        CACHES=dict.fromkeys(settings.CACHES, no_cache),
        STORAGES=dict.fromkeys(settings.STORAGES, files),
        **mail,
    )

    with ExitStack() as stack:
        stack.enter_context(harmless)
        stack.enter_context(redirect_stdout(StringIO()))
        for signal in _MODEL_SIGNALS:
            stack.enter_context(patch.object(signal, "send", partial(_send, signal.send)))
        yield


def _send(send: Any, sender: Any, **named: Any) -> Any:
    """Keep the models of migrations from receivers that hear all models, such as an audit log.

    The project's own models keep their signals: django-guardian saves a user after ``migrate``,
    and a receiver may give that user a profile.
    """
    return send(sender, **named) if sender._meta.apps is apps else []  # noqa: SLF001
