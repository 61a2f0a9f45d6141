"""Helpers for SQL text."""

from __future__ import annotations

from dqlite import _native

__all__ = ["leading_keyword", "split_statements", "strip_leading_comments"]


def split_statements(sql: str) -> list[str]:
    """Return the statements of a script; semicolons in literals and triggers do not split."""
    return [statement.removesuffix(";").rstrip() for statement in _native.split(sql)]


def strip_leading_comments(sql: str) -> str:
    """Return the text without leading comments and whitespace."""
    return _native.strip_comments(sql)


def leading_keyword(sql: str) -> str:
    """Return the first keyword in upper case, or ""."""
    first = next((word for word in _native.tokens(sql) if word != "("), "")
    return first.upper() if first.isidentifier() else ""
