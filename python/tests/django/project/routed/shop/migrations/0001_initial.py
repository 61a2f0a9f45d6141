from django.db import migrations
from django.db.migrations.state import ModelState

from shop import models


def create(model):
    state = ModelState.from_model(model)
    return migrations.CreateModel(state.name, list(state.fields.items()), state.options)


def install(apps, _editor):
    plans = apps.get_model("shop.Plan").objects
    plans.create(id=1).includes.add(plans.create(id=2))

    with open("mails", "a") as mails:
        print("installed", file=mails)


class Migration(migrations.Migration):
    operations = (create(models.Plan), create(models.Entry), migrations.RunPython(install))
