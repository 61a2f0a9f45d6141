"""Settings for a trial on one machine. Only DATABASES and MIDDLEWARE concern dqlite."""

import os

DATABASES = {
    "default": {
        "ENGINE": "dqlite.django",
        "NAME": "shop",
        "HOST": os.environ.get("DQLITE_HOSTS", "127.0.0.1:9001"),
        "CONN_MAX_AGE": None,
        # The node of this machine answers reads. Writers take the write lock only for their commit.
        "OPTIONS": {"consistency": "fresh", "transaction_mode": "CONCURRENT"},
    }
}
# Runs a request again after a conflict or a failover.
MIDDLEWARE = ["dqlite.django.middleware.RetryMiddleware"]

ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.urls"
SECRET_KEY = "only for this example"  # noqa: S105
