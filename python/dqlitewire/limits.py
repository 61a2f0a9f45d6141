"""The limits of dqlite-wire, for programs that import them. Nothing here enforces them."""

from __future__ import annotations

from typing import Final

DEFAULT_MAX_ROWS: Final = 1_000_000
MAX_COLUMN_COUNT: Final = 2000
MAX_FILE_COUNT: Final = 100
MAX_NODE_COUNT: Final = 10_000
MAX_PARAM_COUNT: Final = 32_766
MAX_ROWS_AFFECTED: Final = 2**31 - 1

# Sizes in bytes.
MAX_ADDRESS_SIZE: Final = 256
MAX_BLOB_SIZE: Final = 2**26 - 64
MAX_COLUMN_NAME_SIZE: Final = 4096
MAX_DUMP_FILENAME_SIZE: Final = 1019
MAX_FAILURE_MESSAGE_SIZE: Final = 2**16
MAX_FILE_CONTENT_SIZE: Final = MAX_BLOB_SIZE
MAX_FILENAME_SIZE: Final = 4096
MAX_TAIL_OFFSET: Final = 2**26
MAX_TEXT_VALUE_SIZE: Final = MAX_BLOB_SIZE

__all__ = [
    "DEFAULT_MAX_ROWS",
    "MAX_ADDRESS_SIZE",
    "MAX_BLOB_SIZE",
    "MAX_COLUMN_COUNT",
    "MAX_COLUMN_NAME_SIZE",
    "MAX_DUMP_FILENAME_SIZE",
    "MAX_FAILURE_MESSAGE_SIZE",
    "MAX_FILENAME_SIZE",
    "MAX_FILE_CONTENT_SIZE",
    "MAX_FILE_COUNT",
    "MAX_NODE_COUNT",
    "MAX_PARAM_COUNT",
    "MAX_ROWS_AFFECTED",
    "MAX_TAIL_OFFSET",
    "MAX_TEXT_VALUE_SIZE",
]
