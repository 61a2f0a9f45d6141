"""Tests of the suite that are skipped although no requirement excludes them."""

from __future__ import annotations

import re
from typing import Any

import pytest

_SCHEMA = "needs a second schema but does not check the requirement 'schemas'"
DESELECTED = {
    r"ComponentReflectionTestExtra.*::test_check_constraint_\w+\[True": _SCHEMA,
    r"ComponentReflectionTest_.*::test_metadata\[.*True\]": _SCHEMA,
    r"IsolationLevelTest_dqlite.*::test_dialect_user_setting_is_restored": (
        "needs an isolation level other than the default and AUTOCOMMIT"
    ),
    r"UnicodeSchemaTest_sqlite": (
        "declares malformed foreign keys for a dialect named sqlite, and so needs the keys off"
    ),
}


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: Any, items: list[Any]) -> None:
    """Deselect the tests of `DESELECTED`."""
    out = [item for item in items if any(re.search(p, item.nodeid) for p in DESELECTED)]
    if out:
        config.hook.pytest_deselected(items=out)
        items[:] = [item for item in items if item not in out]
