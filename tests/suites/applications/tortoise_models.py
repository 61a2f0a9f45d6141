"""Models for the trial of Tortoise."""

from tortoise import Model, fields


class Author(Model):
    """The parent."""

    name = fields.CharField(20, unique=True)


class Book(Model):
    """The child."""

    author = fields.ForeignKeyField("models.Author", related_name="books")
    price = fields.DecimalField(6, 2)
