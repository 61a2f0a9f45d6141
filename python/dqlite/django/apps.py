# pyright: basic
"""The application ``dqlite.django``, for INSTALLED_APPS."""

from __future__ import annotations

from importlib import import_module

from django.apps import AppConfig

__all__: list[str] = []


class DqliteConfig(AppConfig):
    """Loads the backend, so that a server starts its nodes before the first request."""

    name = "dqlite.django"

    def ready(self) -> None:
        """Load the backend. Django's models load only that of the default alias."""
        import_module("dqlite.django.base")
