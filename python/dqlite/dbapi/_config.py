"""The options of ``setconfig`` and ``getconfig``, by their ``SQLITE_DBCONFIG_*`` numbers."""

from __future__ import annotations

from typing import Final

PRAGMAS: Final = {1002: "foreign_keys", 1012: "legacy_alter_table", 1017: "trusted_schema"}
"""Options that a PRAGMA sets as well."""

IGNORED: Final = {
    1005: False,  # ENABLE_LOAD_EXTENSION
    1006: False,  # NO_CKPT_ON_CLOSE
    1007: False,  # ENABLE_QPSG
    1008: False,  # TRIGGER_EQP
    1010: True,  # DEFENSIVE
    1013: True,  # DQS_DML
    1014: True,  # DQS_DDL
}
"""The node's values of options that change no result of a correct statement."""

FIXED: Final = {
    1003: True,  # ENABLE_TRIGGER
    1009: False,  # RESET_DATABASE
    1011: False,  # WRITABLE_SCHEMA
    1015: True,  # ENABLE_VIEW
    1016: False,  # LEGACY_FILE_FORMAT
    **IGNORED,
}
"""The values of all options that a connection cannot change."""
