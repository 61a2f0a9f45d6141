"""The tables of the shop. Nothing is unique but the ids, so that a repeated write shows."""

from django.db import models


class Table(models.Model):
    id = models.BigAutoField(primary_key=True)

    class Meta:
        abstract = True
        app_label = "shop"


class Item(Table):  # noqa: DJ008 - never shown
    stock = models.IntegerField()


class Movement(Table):
    """A change of the stock. `client` and `number` name its place in the ledgers."""

    client = models.TextField()
    number = models.IntegerField()
    item = models.ForeignKey(Item, on_delete=models.PROTECT)
    quantity = models.IntegerField()

    class Meta(Table.Meta):
        abstract = True


class Order(Movement):  # noqa: DJ008 - never shown
    pass


class Delivery(Movement):  # noqa: DJ008 - never shown
    pass


class Shipment(Table):  # noqa: DJ008 - never shown
    """The job of an order has run."""

    order = models.ForeignKey(Order, on_delete=models.PROTECT)


class Tick(Table):  # noqa: DJ008 - never shown
    """A job of the schedule has run."""

    due_at = models.FloatField()


class Visits(Table):  # noqa: DJ008 - never shown
    """One row, which one client counts up without tokens."""

    total = models.IntegerField()


class Deployment(Table):  # noqa: DJ008 - never shown
    """The migration of a deployment has run."""

    number = models.IntegerField()


class Review(Table):  # noqa: DJ008 - never shown
    """The large table, which only the migrations change."""

    stars = models.IntegerField()
    text = models.TextField()


ALL = (Item, Order, Delivery, Shipment, Tick, Visits, Deployment, Review)
