"""Creates the tables of items and orders."""

from django.db import migrations, models


class Migration(migrations.Migration):
    """The first migration."""

    initial = True

    operations = (
        migrations.CreateModel(
            name="Item",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("name", models.SlugField(unique=True)),
                ("stock", models.PositiveIntegerField()),
            ],
        ),
        migrations.CreateModel(
            name="Order",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("item", models.ForeignKey("shop.item", on_delete=models.PROTECT)),
                ("quantity", models.PositiveIntegerField()),
            ],
        ),
    )
