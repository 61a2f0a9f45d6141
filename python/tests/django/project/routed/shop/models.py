# ruff: noqa: DJ008 - the models are never shown
import uuid
from contextlib import closing
from pathlib import Path

from django.db import connection, models


class Plan(models.Model):
    token = models.UUIDField(default=uuid.uuid4)
    since = models.DateTimeField(auto_now_add=True)
    parent = models.ForeignKey("self", models.CASCADE, null=True)
    includes = models.ManyToManyField("self", symmetrical=False, related_name="+")


class Entry(models.Model):
    text = models.TextField()
    cents = models.IntegerField(null=True)

    class Meta:
        db_table = "entries"


def visit(sender, **_):
    """Stand for a visitor of the site, who comes while `migrate` runs."""
    if sender.label == "shop" and Path("visitor").exists():
        with closing(connection.copy()) as other:
            other.cursor().execute("INSERT INTO entries (text) VALUES ('mine')")


models.signals.post_migrate.connect(visit)
