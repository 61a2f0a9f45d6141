from pathlib import Path

from django.db import migrations


def add_plan(apps, _editor):
    if Path("broken").exists():
        raise NotImplementedError
    apps.get_model("shop.Plan").objects.create(id=3)


class Migration(migrations.Migration):
    dependencies = (("shop", "0001_initial"),)
    operations = (migrations.RunPython(add_plan),)
