# pyright: basic
"""``manage.py dqlite_copy SOURCE TARGET``: copies a project's data to another alias."""

from __future__ import annotations

from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.db import connections

from dqlite.django._copy.run import copy

__all__ = ["Command"]


class Command(BaseCommand):
    """Copies all rows, or none."""

    help = (
        "Copies the rows of all models from one database to another, such as from PostgreSQL to "
        "dqlite or back, and compares both. The target may have only the rows that migrate makes."
    )

    def add_arguments(self, parser: Any) -> None:
        """Define the arguments."""
        aliases = tuple(connections)
        parser.add_argument("source", choices=aliases, help="the alias to read")
        parser.add_argument("target", choices=aliases, help="the alias to fill")

    def handle(self, *args: Any, **options: Any) -> None:
        """Run the copy."""
        source, target = options["source"], options["target"]
        if source == target:
            text = f"the source and the target are both {source!r}; name two aliases of DATABASES"
            raise CommandError(text)

        def say(line: str) -> None:
            if options["verbosity"] > 0:
                self.stdout.write(line)
                self.stdout.flush()

        copy(source, target, say, self.stderr.write)
