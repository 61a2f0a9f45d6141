"""The advised ENGINE. It is the backend `dqlite.django` under a second name.

Many packages choose their SQL by looking for ``sqlite3`` in ENGINE.
"""
