"""A Django database backend: SQLite's, over connections that follow the leader of a cluster.

::

    DATABASES = {
        "default": {
            "ENGINE": "dqlite.django",
            "NAME": "app",
            "HOST": "h1:9001,h2:9001,h3:9001",
            "OPTIONS": {"timeout": 30, "busy_timeout": 5},
        }
    }

Without HOST the address of the cluster comes from the environment (``DQLITE_URL``,
``DQLITE_HOSTS``). OPTIONS accepts the options of `dqlite.connect` and ``transaction_mode``. Its
default is ``"IMMEDIATE"``: `atomic` takes the write lock at its beginning, so nobody changes what
the block has read.

Django's SQLite backend registers Python functions with SQLite. This backend uses plain SQL for
dates, durations, padding and similar functions. REGEXP lookups, hashes, standard deviation and
variance are built into nodes; upstream servers lack them, and NotSupportedError is raised.
"""
