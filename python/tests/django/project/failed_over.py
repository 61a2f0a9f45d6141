"""Inserts one row without a token, and prints how often the work has run.

``DQLITE_URL`` names the cluster.
"""

import django
from django.conf import settings
from django.db import connection

runs = []


def work():
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO marks VALUES (1)")
    runs.append(1)


if __name__ == "__main__":
    settings.configure(DATABASES={"default": {"ENGINE": "dqlite.django", "NAME": "marks"}})
    django.setup()

    from dqlite.django.retry import run_atomic

    run_atomic(work)
    print(len(runs))
