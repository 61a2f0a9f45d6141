# ruff: noqa: DJ008 - the models are never shown
import json

from django.contrib.contenttypes.models import ContentType
from django.db import models
from django.db.models.signals import post_save, pre_save


class Scoped(models.Manager):
    def get_queryset(self):
        raise RuntimeError("no scope is active")  # noqa: EM101, TRY003 - as django-scopes


class HashedField(models.TextField):
    """Changes its value with each save."""

    def get_prep_value(self, value):
        return f"hash of {value}"


class NumbersField(models.Field):
    """Has another form in each database."""

    def db_type(self, connection):
        return "smallint[]" if connection.vendor == "postgresql" else "text"

    def from_db_value(self, value, _expression, _connection):
        return json.loads(value) if isinstance(value, str) else value

    def get_db_prep_value(self, value, connection, prepared=False):  # noqa: ARG002
        return value if connection.vendor == "postgresql" or value is None else json.dumps(value)


class Thing(models.Model):
    name = models.CharField(max_length=10, default="")
    is_paid = models.BooleanField(null=True)
    at = models.DateTimeField(null=True)
    changed = models.DateTimeField(auto_now=True, null=True)
    day = models.DateField(null=True)
    time = models.TimeField(null=True)
    took = models.DurationField(null=True)
    token = models.UUIDField(null=True)
    price = models.DecimalField(max_digits=30, decimal_places=4, null=True)
    ratio = models.FloatField(null=True)
    data = models.JSONField(null=True)
    content = models.BinaryField(null=True)
    address = models.GenericIPAddressField(null=True)
    secret = HashedField(null=True)
    numbers = NumbersField(null=True)
    stock = models.IntegerField(db_default=7, null=True)
    twice = models.GeneratedField(
        expression=models.F("stock") * 2, output_field=models.BigIntegerField(), db_persist=True
    )
    kind = models.ForeignKey(ContentType, models.CASCADE, null=True)
    parent = models.ForeignKey("self", models.CASCADE, null=True)
    favourite = models.ForeignKey("Tag", models.CASCADE, null=True, related_name="+")
    tags = models.ManyToManyField("Tag")

    scoped = Scoped()
    everything = models.Manager()


class Tag(models.Model):
    id = models.UUIDField(primary_key=True)
    owner = models.ForeignKey(Thing, models.CASCADE, null=True)


class Book(Thing):
    pages = models.IntegerField()


class Novel(Book):
    class Meta:
        proxy = True


class Line(models.Model):
    pk = models.CompositePrimaryKey("thing", "number")
    thing = models.ForeignKey(Thing, models.CASCADE)
    number = models.IntegerField()


class Log(models.Model):
    """A migration makes its table, and a trigger that fills it."""

    id = models.IntegerField(primary_key=True)

    class Meta:
        managed = False


class Installation(models.Model):
    """A migration makes its row."""

    name = models.TextField()
    key = models.TextField()


def report(sender, **_):
    print("signal of", sender.__name__)


pre_save.connect(report)
post_save.connect(report)
