"""The tests of CPython 3.11.2 that cannot pass, by reason.

``Class:`` stands before the names of its methods, which lack their prefix ``test_``.
"""

DIFFERENCES = {
    "The test looks for a database file; a cluster has none.": """
        ConnectionTests: failed_open
        ModuleTests: error_code_on_exception
        OpenTests: open_undecodable_uri open_unquoted_uri open_uri open_uri_readonly
            open_with_path_like_object open_with_undecodable_path
    """,
    "setlimit: the limits are those of the node.": """
        ConnectionTests: connection_bad_limit_category connection_limits
        CursorTests: execute_too_many_params
        ExtensionTests: cursor_executescript_too_large_script
        FunctionTests: func_too_many_args
        RegressionTests: large_sql
        TraceCallbackTests: trace_too_much_expanded_sql
    """,
    "deserialize: one connection cannot replace the data of a cluster.": """
        SerializeTests: deserialize_corrupt_database deserialize_wrong_args serialize_deserialize
    """,
    "A backup copies one committed state of `main`, and its target may be a path.": """
        BackupTests: bad_target_filename bad_target_same_connection database_source_name
            modifying_progress
    """,
    "A dump has all tables before the first row.": "DumpTests: table_dump",
    "Threads may share connections and cursors.": """
        ThreadTests: check_connection_thread check_cursor_thread
    """,
    "A connection cannot be called to compile a statement, which is undocumented.": """
        ClosedConTests: closed_call
        FunctionTests: function_destructor_via_gc
        ModuleTests: disallow_instantiation
        RegressionTests: surrogates
    """,
    "Only `connect` makes connections; the test calls, repeats or skips a constructor.": """
        ConnectionFactoryTests: connection_factories connection_factory_relayed_call
        ConnectionTests: connection_bad_reinit connection_reinit
        CursorTests: cursor_wrong_class
        OpenTests: factory_database_arg
        RegressionTests: connection_constructor_call_check cursor_constructor_call_check
        UninitialisedConnectionTests: uninit_operations
    """,
    "The exceptions are subclasses of those of sqlite3, not the same classes.": """
        ConnectionTests: connection_exceptions exceptions
    """,
    "Bad input raises an error of PEP 249 with an outcome, not this built-in error or text.": """
        ConnectionTests: connection_init_bad_isolation_level
        CursorTests: execute_non_iterable
        ExtensionTests: cursor_executescript_as_bytes cursor_executescript_with_null_characters
            cursor_executescript_with_surrogates
        FunctionTests: func_memory_error func_return_text_with_surrogates func_return_too_large_int
            param_surrogates too_large_int
        RegressionTests: error_msg_decode_error invalid_isolation_level_type null_character
            set_isolation_level
        SqliteTypeTests: string_with_surrogates too_large_int
    """,
    "What sqlite3 refuses is harmless here, and accepted.": """
        ConnectionTests: interrupt_on_closed_db
        FunctionTests: non_contiguous_blob return_non_contiguous_blob
        RowFactoryTests: fake_cursor_class
    """,
    "An exception of an adapter or a trace callback reaches the caller.": """
        DeclTypesTests: error_in_conform
        TraceCallbackTests: trace_bad_handler
    """,
    "Rows are records, which compare and fail as tuples do, and are no `Sequence`.": """
        RowFactoryTests: sqlite_row_as_sequence sqlite_row_hash_cmp sqlite_row_index
    """,
    "The trace has the statements that are sent: BEGIN DEFERRED, a savepoint for executemany.": """
        IsolationLevelFromInit: isolation_level_begin isolation_level_default
        IsolationLevelPostInit: isolation_level_begin isolation_level_default
        TraceCallbackTests: trace_expanded_sql
    """,
    "A callback uses the connection or the cursor whose call is running.": """
        RecursiveUseOfCursors: recursive_cursor_close recursive_cursor_init recursive_cursor_iter
        RegressionTests: recursive_cursor_use table_lock_cursor_non_readonly_select
    """,
}

NOT_RUN = {
    "Progress handlers are called by time, not by instructions; the result would vary.": """
        ProgressTests: cancel_operation error_in_progress_handler error_in_progress_handler_result
            opcode_count progress_handler_used
    """,
    "The test starts a second Python, which opens a file.": """
        MultiprocessTests: ctx_mgr_rollback_if_commit_failed
    """,
}
