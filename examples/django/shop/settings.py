"""The same settings for each machine. Only DATABASES concerns dqlite."""

import os

DATABASES = {
    "default": {
        "ENGINE": "dqlite.django",
        "NAME": "shop",
        # The machines of the cluster. Without any, this machine has a single node.
        "HOST": os.environ.get("SHOP_MEMBERS", ""),
        "OPTIONS": {
            "data_dir": os.environ["SHOP_DATA_DIR"],
            "secret_file": os.environ.get("SHOP_SECRET_FILE"),
            # Code runs once, but writers take turns. As on PostgreSQL, a plain read and save can
            # lose an update.
            "isolation_level": "read committed",
        },
    }
}

ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.urls"
SECRET_KEY = "only for this example"  # noqa: S105
