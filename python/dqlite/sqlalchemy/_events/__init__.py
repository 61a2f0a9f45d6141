"""What the dialects do when SQLAlchemy runs a statement, changes a schema or lends a connection."""
