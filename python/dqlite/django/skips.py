# pyright: basic
"""Tests of Django's own suite that do not apply to this backend, by reason."""

from __future__ import annotations

from typing import Final

import django

__all__ = ["SKIPS", "SKIPS_AT_READ_COMMITTED"]

_VERSION: Final = tuple(map(int, django.VERSION[:2]))

_LIMITS: Final = "The test uses setlimit(); limits are set on the node."
_FILES: Final = "The test checks file names."
_SQLITE: Final = "backends.sqlite"
_EXTRACT: Final = "db_functions.datetime.test_extract_trunc"
_LOCKS: Final = "select_for_update.tests.SelectForUpdateTests"
_YEARS: Final = ("exact", "greaterthan", "lessthan")

SKIPS: Final[dict[str, set[str]]] = {
    "The test looks for the word extract in SQL; here it is strftime, as in existing indexes.": {
        f"{_EXTRACT}.{case}.test_extract_year_{lookup}_lookup"
        for case in ("DateFunctionTests", "DateFunctionWithTimeZoneTests")
        for lookup in _YEARS
    },
    "The test expects a plain BEGIN; the default here takes the write lock.": {
        "backends.base.test_base.DatabaseWrapperLoggingTests.test_commit_debug_log",
        "backends.sqlite.tests.TestTransactionMode.test_default_transaction_mode",
    },
    _FILES: {
        "backends.sqlite.test_creation.TestDbSignatureTests.test_custom_test_name",
        "backends.sqlite.test_creation.TestDbSignatureTests.test_get_test_db_clone_settings_name",
    },
    "The test interleaves two write transactions in one thread; SQLite allows one at a time.": {
        "delete_regress.tests.DeleteLockingTest.test_concurrent_delete",
    },
    "Passwords are rejected: dqlite has no password authentication.": {
        "backends.tests.BackendTestCase.test_unicode_password",
    },
    "The test closes the driver's connection without telling Django.": {
        "backends.sqlite.tests.ThreadSharing.test_database_sharing_in_threads",
    },
    "Every supported server has JSON.": {
        "backends.sqlite.test_features.FeaturesTests.test_supports_json_field_operational_error",
    },
    "The message contains the name and the minimum version of this backend.": {
        "backends.sqlite.tests.Tests.test_check_database_version_supported",
    },
}

SKIPS_AT_READ_COMMITTED: Final[dict[str, set[str]]] = {
    "The test sets transaction_mode, which isolation_level excludes.": {
        f"{_SQLITE}.tests.TestTransactionMode.test_invalid_transaction_mode",
        f"{_SQLITE}.tests.TestTransactionMode.test_valid_transaction_modes",
    },
    "The test looks for the clause FOR UPDATE; here it is a comment.": {
        f"{_LOCKS}.test_for_update_after_from",
    },
}

if _VERSION >= (6, 0):
    SKIPS[_LIMITS] = {
        f"{_SQLITE}.test_features.FeaturesTests.test_max_query_params_respects_variable_limit",
        (
            f"{_SQLITE}.test_operations.SQLiteOperationsTests."
            "test_bulk_batch_size_respects_variable_limit"
        ),
    }

if _VERSION >= (6, 1):
    SKIPS[_LIMITS].add(
        f"{_SQLITE}.tests.LastExecutedQueryTest."
        "test_parameter_count_exceeds_variable_or_column_limit"
    )
    SKIPS[_FILES].add(
        f"{_SQLITE}.test_creation.TestDbSignatureTests."
        "test_setup_worker_connection_respects_test_database_name"
    )
