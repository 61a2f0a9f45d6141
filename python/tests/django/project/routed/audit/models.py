# ruff: noqa: DJ008 - the models are never shown
from django.db import models


class Entry(models.Model):
    text = models.TextField()

    class Meta:
        db_table = "entries"  # as that of `shop.Entry`, in another database
