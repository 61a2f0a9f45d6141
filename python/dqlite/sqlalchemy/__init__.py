"""SQLAlchemy 2.0 and 2.1: ``sqlite+dqlite://``, ``dqlite://`` and ``dqlite+aio://``.

::

    engine = sqlalchemy.create_engine("sqlite+dqlite://h1:9001/app?host=h2:9001&host=h3:9001")
    engine = create_async_engine("sqlite+dqlite://h1:9001/app")

``sqlite+dqlite://`` is SQLite's dialect: its name, types, stored formats and transactions.
``dqlite://`` has a name of its own, stores the UTC offset of times, and declares Date, DateTime and
Boolean columns as ``DATE_CHAR``, ``DATETIME_CHAR`` and ``BOOL``. Both enforce foreign keys, except
in Alembic's migrations, and wait for the write lock for up to 25 s.

With ``sqlite+dqlite://``, a transaction begins with the first write, as with ``sqlite3``. A session
that reads a row in order to change it locks first, with ``with_for_update()``, or uses
`run_transaction`, which retries the work after a failover. With ``dqlite://``, the first statement
takes the write lock. An engine survives a fork, and several ``asyncio.run()`` calls.

.. rubric:: Transactions

Unlike with ``sqlite://``, a rollback also undoes a first ``begin_nested()``, and a first write that
begins with ``WITH``. With ``isolation_level="READ COMMITTED"``, a transaction locks the rows that
it writes, and those of ``with_for_update()``.

``isolation_level`` is set in ``create_engine`` or in execution options. The recipes in SQLAlchemy's
SQLite documentation work too: ``connect_args={"autocommit": False}``, or ``isolation_level = None``
on the driver with ``BEGIN`` in a ``begin`` event. `run_transaction` and the execution option
``dqlite_session_mode`` override the ``session_mode`` of the URL.

At other levels, ``with_for_update()``, which ``sqlite://`` ignores, takes the write lock. Inside an
open deferred transaction it fails, as a first write does, if the transaction's reads have changed.
An upstream leader takes no lock there.

After a failover, a ``Connection`` gets its isolation level and session mode back with its next
statement. A raw cursor before that lacks them.

The connection of an Alembic migration has no default timeout until it returns to its pool. A failed
batch raises its first error.

.. rubric:: Caught errors

If the program catches an error that has ended the transaction, the commit raises that error again,
also after ``begin_nested()``. If the error came from a flush, ``commit()`` and the end of
``with session.begin()`` raise ``PendingRollbackError``, which quotes it. `run_transaction` retries
in both cases, if the error allows it.

A failed flush rolls back by itself, as on any database. If its error is caught, the commit has
nothing to commit, and **raises nothing**, in these cases:

- The session has joined a transaction that you end with ``connection.commit()``.
- The session has ``join_transaction_mode="control_fully"``.
- The engine is ``sqlite://`` on a path of ``redirect_sqlite3``.

The same holds if an error leaves the ``begin()`` block of a joined session, unless the session has
``join_transaction_mode="create_savepoint"``.
"""

from __future__ import annotations

from contextlib import suppress

from sqlalchemy.dialects.sqlite import Insert, insert

from dqlite.sqlalchemy._connection import async_driver_connection, driver_connection
from dqlite.sqlalchemy._url import register_node, url
from dqlite.sqlalchemy.aio import DqliteDialect_aio
from dqlite.sqlalchemy.base import DqliteDialect
from dqlite.sqlalchemy.compiler import DqliteCompiler
from dqlite.sqlalchemy.retry import run_async_transaction, run_transaction
from dqlite.sqlalchemy.sqlite import SQLiteDialect_dqlite

with suppress(ImportError):  # only where Alembic is installed
    from dqlite.sqlalchemy import _alembic as _alembic

dialect = DqliteDialect
dialect_aio = DqliteDialect_aio

__all__ = [
    "DqliteCompiler",
    "DqliteDialect",
    "DqliteDialect_aio",
    "Insert",
    "SQLiteDialect_dqlite",
    "async_driver_connection",
    "dialect",
    "dialect_aio",
    "driver_connection",
    "insert",
    "register_node",
    "run_async_transaction",
    "run_transaction",
    "url",
]
