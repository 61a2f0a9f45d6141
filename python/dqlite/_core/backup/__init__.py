"""Copies of a whole database: files, backups and SQL dumps."""
