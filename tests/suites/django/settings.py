"""Settings for Django's own tests."""

import os

import django

_HOST = os.environ["DQLITE_SUITE_HOST"]

_MODE = os.environ.get("DQLITE_SUITE_MODE")
_COMMON = {"ENGINE": "dqlite.django.sqlite3", "HOST": _HOST}
_OPTION = "isolation_level" if _MODE == "read_committed" else "transaction_mode"
_OPTIONS = {_OPTION: _MODE} if _MODE else {}

DATABASES = {
    "default": {**_COMMON, "NAME": "django", "OPTIONS": {**_OPTIONS}},
    "other": {**_COMMON, "NAME": "other", "OPTIONS": {**_OPTIONS}},
}
SECRET_KEY = "django_tests_secret_key"  # noqa: S105 - of tests
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
USE_TZ = False
if django.VERSION < (6, 0):  # later tests expect Django's default
    DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
