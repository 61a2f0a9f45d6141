"""A project with a router and a data migration. The test gives it its databases."""

import json
import os

DATABASES = json.loads(os.environ["DATABASES"])
INSTALLED_APPS = ["django.contrib.contenttypes", "audit", "shop", *os.environ["APPS"].split()]
DATABASE_ROUTERS = ["settings.Router"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"


class Router:
    """Knows only the aliases that the site uses, and not `old` or `old_logs`."""

    def db_for_write(self, model, **_):
        return "logs" if model.__module__ == "audit.models" else "default"

    db_for_read = db_for_write

    def allow_migrate(self, db, app_label, **_):
        return db == ("logs" if app_label == "audit" else "default")
