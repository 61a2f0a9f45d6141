import secrets

from django.db import migrations
from django.db.migrations.state import ModelState

from store import models

LOG = "INSERT INTO store_log VALUES (new.number)"
TRIGGER = "CREATE TRIGGER log AFTER INSERT ON store_line FOR EACH ROW"
TRIGGERS = {
    "sqlite": [f"{TRIGGER} BEGIN {LOG}; END"],
    "postgresql": [
        f"CREATE FUNCTION log() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {LOG}; RETURN new; END'",
        f"{TRIGGER} EXECUTE FUNCTION log()",
    ],
}


def create(model, *later):
    state = ModelState.from_model(model)
    fields = [field for field in state.fields.items() if field[0] not in later]
    return migrations.CreateModel(state.name, fields, bases=state.bases)


def add(model, name):
    return migrations.AddField(model.__name__, name, ModelState.from_model(model).fields[name])


def install(apps, editor):
    for sql in TRIGGERS[editor.connection.vendor]:
        editor.execute(sql)

    # Like many real migrations, it writes to the default alias.
    apps.get_model("store.Installation").objects.create(name="first", key=secrets.token_hex())


class Migration(migrations.Migration):
    dependencies = (("contenttypes", "0002_remove_content_type_name"),)
    operations = (
        create(models.Tag, "owner"),
        create(models.Thing),
        add(models.Tag, "owner"),
        *map(create, (models.Book, models.Line, models.Installation)),
        migrations.RunSQL("CREATE TABLE store_log (id integer PRIMARY KEY)"),
        migrations.RunPython(install),
    )
