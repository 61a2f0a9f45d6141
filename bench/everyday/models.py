"""The models of the works of Django."""

from django.db import models


class Author(models.Model):
    name = models.CharField(max_length=80)

    def __str__(self) -> str:
        return self.name


class Book(models.Model):
    title = models.CharField(max_length=80, db_index=True)
    price = models.IntegerField()
    is_sold = models.BooleanField()
    created = models.DateTimeField()
    author = models.ForeignKey(Author, models.CASCADE)

    def __str__(self) -> str:
        return self.title
