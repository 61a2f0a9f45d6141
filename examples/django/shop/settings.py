"""The same settings for each machine. Only DATABASES concerns dqlite."""

import os

DATABASES = {
    "default": {
        "ENGINE": "dqlite.django.sqlite3",
        "NAME": "shop",
        # The machines of the cluster. Without any, this machine has a single node.
        "HOST": os.environ.get("SHOP_MEMBERS", ""),
        "OPTIONS": {
            "data_dir": os.environ["SHOP_DATA_DIR"],
            "secret_file": os.environ.get("SHOP_SECRET_FILE"),
        },
    }
}

ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.urls"
SECRET_KEY = "only for this example"  # noqa: S105
