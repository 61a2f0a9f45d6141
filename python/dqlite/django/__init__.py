"""A Django database backend: SQLite's, over connections that follow the leader of a cluster.

::

    DATABASES = {
        "default": {
            "ENGINE": "dqlite.django.sqlite3",
            "NAME": "app",
            "HOST": "h1,h2,h3",
            "OPTIONS": {"data_dir": "/var/lib/app", "secret_file": "/etc/app/secret"},
        }
    }

The ENGINE ``dqlite.django`` is the same backend.

With ``data_dir``, HOST names the members of the cluster, and each of them runs a node. The node
starts with the server's WSGI or ASGI handler. If the alias is not the default one, add
``"dqlite.django"`` to INSTALLED_APPS, because Django loads such a backend late. Without HOST,
``data_dir`` means a single node. Without both, the hosts come from the environment
(``DQLITE_URL``, ``DQLITE_HOSTS``).

OPTIONS accepts the options of `dqlite.connect` and either ``isolation_level`` or
``transaction_mode``. ``manage.py dbshell`` passes the arguments after ``--`` to the shell.

.. rubric:: Transactions

If the settings name no mode, the outermost `atomic` takes the write lock at its start. Until its
first write or ``select_for_update()``, it yields the lock to writers that have waited long. With
``ATOMIC_REQUESTS``, the block of a GET, HEAD or OPTIONS request is deferred. At READ COMMITTED,
`atomic` locks the rows that it writes, and those of ``select_for_update()``.

With ``"CONCURRENT"``, Django's own blocks take the lock at the start, unless they are inside
another block. So ``get_or_create()``, ``delete()``, ``add()``, sessions and the admin have no
conflicts.

The outermost ``atomic()`` raises a caught error that has ended its transaction as
``OperationalError``, unless the block has called ``set_rollback(True)``. Django's database cache
catches such errors.

READ COMMITTED also applies after ``set_autocommit(False)``. In the other modes,
``select_for_update()`` is a plain read under autocommit, and takes the write lock in a transaction.
After ``set_autocommit(False)``, they follow SQLite: queries run alone until a write or an
``atomic()`` begins a transaction, and an ``atomic()`` that has begun it commits at its end. With a
``transaction_mode``, such a block is deferred.

As on SQLite, ``set_autocommit(True)`` commits an open transaction, also one whose ``commit()`` has
timed out. After a conflict or a failover, it raises until the program has called ``rollback()``.

.. rubric:: Queries and schemas

Django's SQLite backend registers Python functions with SQLite. This backend uses plain SQL for
dates, durations, padding and similar functions. REGEXP lookups, hashes, standard deviation and
variance are built into nodes; upstream servers lack them, and NotSupportedError is raised.

- In ``db_default``, ``GeneratedField``, indexes and constraints, the nodes' built-in functions do
  time zone conversion, date arithmetic, ``LPad``, ``RPad``, ``Repeat`` and ``Reverse``.
- Time zones work for the years 1 to 9999. If a node lacks a zone, queries use Python's.
- ``UUID7`` uses the leader's clock, is unordered within a millisecond, and takes no ``shift``.
- Bulk operations use 999 parameters per statement.
- Only ``DQLITE_TIMEOUT`` or a URL limits the statements of a migration, also in ``RunPython`` and
  ``RunSQL``. If a migration fails, it raises its first error.

.. rubric:: Migrations

The backend wraps Django's ``migrate`` command and its ``MigrationExecutor``. Other backends take
no lease. A program that calls ``MigrationExecutor.migrate`` waits there for other runs, and its
plan is made anew if they have changed the records. A plan that differs from that of its targets
stays, and a migration of it raises ``OperationalError`` if another run has applied it.

The lease guards the statements of the migrated connection's cursors. It does not guard
``executescript()``, other threads or other databases. They do not commit with the record either.
"""
