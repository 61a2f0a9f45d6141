"""Plain SQL for what Django's SQLite backend computes in Python. Upstream nodes need it."""
