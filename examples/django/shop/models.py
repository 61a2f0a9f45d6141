"""Ordinary models, as for SQLite."""

from django.db import models


class Item(models.Model):
    """Something to sell."""

    id = models.BigAutoField(primary_key=True)
    name = models.SlugField(unique=True)
    stock = models.PositiveIntegerField()


class Order(models.Model):
    """An order has taken its quantity from the stock of its item."""

    id = models.BigAutoField(primary_key=True)
    item = models.ForeignKey(Item, on_delete=models.PROTECT)
    quantity = models.PositiveIntegerField()
