"""Empties tables with a cascade, as a TransactionTestCase with `available_apps` does."""

import sys

import django
from django.conf import settings
from django.core.management.color import no_style
from django.db import connection
from django.test.utils import CaptureQueriesContext

# Each table, and the one that it refers to.
EMPTIED = {"Author": "owner", "book": "AUTHOR", "a page": "book", "hen": "egg", "egg": "hen"}
KEPT = {"owner": "owner", "shop": "owner"}

host, name = sys.argv[1:]
settings.configure(DATABASES={"default": {"ENGINE": "dqlite.django", "NAME": name, "HOST": host}})
django.setup()
cursor = connection.cursor()
tables = EMPTIED | KEPT
for table, parent in tables.items():
    cursor.execute(f'CREATE TABLE "{table}" (id INTEGER PRIMARY KEY, parent REFERENCES [{parent}])')
for table in tables:
    cursor.execute(f'INSERT INTO "{table}" DEFAULT VALUES')

with CaptureQueriesContext(connection) as queries:
    statements = connection.ops.sql_flush(no_style(), ["Author", "hen"], allow_cascade=True)
connection.ops.execute_sql_flush(statements)
assert {it for it in tables if cursor.execute(f'SELECT * FROM "{it}"').fetchall()} == set(KEPT)
assert len(statements) == len(EMPTIED)
assert len(queries) == 1, "the schema is read once for all tables"
connection.close()
sys.stdout.write("flushed\n")
