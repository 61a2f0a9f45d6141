# pyright: basic
"""The module that Django loads for the ENGINE ``dqlite.django.sqlite3``."""

from dqlite.django.base import DatabaseWrapper

__all__ = ["DatabaseWrapper"]
