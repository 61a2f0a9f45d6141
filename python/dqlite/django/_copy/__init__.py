"""``manage.py dqlite_copy``. `run` has its steps."""
