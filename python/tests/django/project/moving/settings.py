"""A project with all that makes a copy hard. The test gives it its databases."""

import json
import os

DATABASES = json.loads(os.environ["DATABASES"])
INSTALLED_APPS = [
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sites",
    "dqlite.django",
    "store",
]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
DEBUG, SITE_ID, TIME_ZONE = True, 1, "Europe/Berlin"
