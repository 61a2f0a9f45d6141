//! The functions of the engine's SQLite that nodes call, and the types of their parameters.

use std::ffi::{c_char, c_int, c_void};
use std::marker::{PhantomData, PhantomPinned};

/// A prepared statement, used only through pointers.
#[repr(C)]
pub struct Stmt {
    opaque: [u8; 0],
    not_ours: PhantomData<(*mut u8, PhantomPinned)>,
}

/// A connection, used only through pointers.
#[repr(C)]
pub struct Db {
    opaque: [u8; 0],
    not_ours: PhantomData<(*mut u8, PhantomPinned)>,
}

/// The beginning of an open file: its methods, which SQLite calls.
#[repr(C)]
pub struct File {
    /// Null if it could not be opened.
    pub methods: *const FileMethods,
}

/// The methods of a file in version 2 of the interface.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct FileMethods {
    /// At least 2 if the memory of the log's index is shared.
    pub version: c_int,
    /// Close, read, write, truncate, sync, size, lock, unlock, lock check, control, sector size,
    /// characteristics. They are forwarded unchanged.
    pub version_1: [*const c_void; 12],
    /// Maps a region of the log's index.
    pub shm_map: ShmMap,
    /// Lock, barrier, unmap.
    pub shm_others: [*const c_void; 3],
}

// SAFETY: pointers to code, which does not change.
unsafe impl Send for FileMethods {}
// SAFETY: as above.
unsafe impl Sync for FileMethods {}

/// The methods of the log of a database, in version 1 of the interface.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct LogMethods {
    /// 1.
    pub version: c_int,
    /// Close, read. They are forwarded unchanged, as the others without a type.
    pub close_read: [*const c_void; 2],
    /// Writes bytes.
    pub write: FileWrite,
    /// Cuts the file to a size.
    pub truncate: FileTruncate,
    /// Writes everything to the disk.
    pub sync: *const c_void,
    /// Returns the size.
    pub size: FileSize,
    /// Lock, unlock, lock check, control, sector size, characteristics.
    pub others: [*const c_void; 6],
}

// SAFETY: pointers to code, which does not change.
unsafe impl Send for LogMethods {}
// SAFETY: as above.
unsafe impl Sync for LogMethods {}

/// File, bytes, their number, and the offset in the file.
pub type FileWrite = unsafe extern "C" fn(*mut File, *const c_void, c_int, i64) -> c_int;

/// File, and its new size.
pub type FileTruncate = unsafe extern "C" fn(*mut File, i64) -> c_int;

/// File, and the place for its size.
pub type FileSize = unsafe extern "C" fn(*mut File, *mut i64) -> c_int;

/// File, number of the region, its size, true to extend the file, and the place for the address.
pub type ShmMap = unsafe extern "C" fn(*mut File, c_int, c_int, c_int, *mut *mut c_void) -> c_int;

/// The beginning of a file system (VFS) of SQLite.
#[repr(C)]
pub struct Vfs {
    /// Version of the interface.
    pub version: c_int,
    /// Size of its files.
    pub file_bytes: c_int,
    /// Longest name.
    pub name_bytes_max: c_int,
    /// The next file system in SQLite's list.
    pub next: *mut Self,
    /// Its name.
    pub name: *const c_char,
    /// Its private data.
    pub data: *mut c_void,
    /// Opens a file.
    pub open: VfsOpen,
}

/// File system, name, file, flags, and the place for the flags in effect.
pub type VfsOpen =
    unsafe extern "C" fn(*mut Vfs, *const c_char, *mut File, c_int, *mut c_int) -> c_int;

/// The argument, the action, and four texts, which may be null.
pub type Authorizer = unsafe extern "C" fn(
    *mut c_void,
    c_int,
    *const c_char,
    *const c_char,
    *const c_char,
    *const c_char,
) -> c_int;

/// The argument, the number of columns, the values as text, the column names.
pub type ExecCallback =
    unsafe extern "C" fn(*mut c_void, c_int, *mut *mut c_char, *mut *mut c_char) -> c_int;

/// `SQLITE_OK`.
pub const OK: c_int = 0;
/// `SQLITE_DENY`, a result of an authorizer.
pub const DENY: c_int = 1;
/// `SQLITE_CONSTRAINT`.
pub const CONSTRAINT: c_int = 19;
/// `SQLITE_FULL`.
pub const FULL: c_int = 13;
/// `SQLITE_MISUSE`.
pub const MISUSE: c_int = 21;
/// `SQLITE_INTERRUPT`.
pub const INTERRUPT: c_int = 9;
/// `SQLITE_ROW`.
pub const ROW: c_int = 100;
/// `SQLITE_DONE`.
pub const DONE: c_int = 101;
/// `SQLITE_INTEGER`: the value is an integer.
pub const COLUMN_INTEGER: c_int = 1;
/// `SQLITE_FLOAT`: the value is a number.
pub const COLUMN_FLOAT: c_int = 2;
/// `SQLITE_TEXT`: the value is text.
pub const COLUMN_TEXT: c_int = 3;
/// `SQLITE_BLOB`: the value is a blob.
pub const COLUMN_BLOB: c_int = 4;
/// `SQLITE_NULL`: the value is NULL.
pub const COLUMN_NULL: c_int = 5;
/// `SQLITE_PRAGMA`, an action of an authorizer: name, argument or null.
pub const ACTION_PRAGMA: c_int = 19;
/// `SQLITE_ATTACH`, an action of an authorizer: the file name, or null if it is no literal.
pub const ACTION_ATTACH: c_int = 24;
/// `SQLITE_FUNCTION`, an action of an authorizer: null, name.
pub const ACTION_FUNCTION: c_int = 31;
/// `SQLITE_OPEN_MAIN_DB`.
pub const OPEN_MAIN_DB: c_int = 0x100;
/// `SQLITE_OPEN_WAL`.
pub const OPEN_WAL: c_int = 0x80000;
/// `SQLITE_FCNTL_FILE_POINTER`.
pub const FILE_POINTER: c_int = 7;
/// `SQLITE_CONFIG_LOG`: sets the [`Logger`] and its argument.
pub const CONFIG_LOG: c_int = 16;
/// `SQLITE_DBCONFIG_DEFENSIVE`.
pub const CONFIG_DEFENSIVE: c_int = 1010;
/// `SQLITE_LIMIT_LENGTH`: bytes of a value, and of a row.
pub const LIMIT_LENGTH: c_int = 0;
/// `SQLITE_LIMIT_LIKE_PATTERN_LENGTH`: bytes of a pattern of LIKE and GLOB.
pub const LIMIT_PATTERN_LENGTH: c_int = 8;
/// `SQLITE_DBSTATUS_DEFERRED_FKS`: 0 if no foreign key is violated.
pub const STATUS_DEFERRED_FKS: c_int = 10;

/// A callback that SQLite calls during long statements. It ends them if it does not return 0.
pub type Progress = unsafe extern "C" fn(*mut c_void) -> c_int;

/// A callback for each commit. SQLite rolls back instead if it does not return 0.
pub type CommitHook = unsafe extern "C" fn(*mut c_void) -> c_int;

/// Gets SQLite's warnings and errors: its argument, the result code, and a text.
pub type Logger = unsafe extern "C" fn(*mut c_void, c_int, *const c_char);

/// The call of an SQL function; only used behind a pointer.
#[repr(C)]
pub struct Call {
    opaque: [u8; 0],
    not_ours: PhantomData<(*mut u8, PhantomPinned)>,
}

/// Computes an SQL function: the call, the number of arguments, and the arguments.
pub type Function = unsafe extern "C" fn(*mut Call, c_int, *mut *mut c_void);

/// `SQLITE_UTF8`.
pub const UTF8: c_int = 1;

/// Frees a value. Null if the value stays valid while the statement uses it.
pub type Destructor = Option<unsafe extern "C" fn(*mut c_void)>;

macro_rules! sqlite {
    ($($(#[$doc:meta])* $field:ident = $name:literal: $type:ty;)*) => {
        /// SQLite's own functions, not those that the program exports under the same names.
        #[derive(Clone, Copy, Debug)]
        pub struct Sqlite {
            $($(#[$doc])* pub $field: $type,)*
        }

        impl Sqlite {
            /// The name of each function.
            pub const NAMES: &[&str] = &[$($name),*];

            /// Looks up the functions in the dependencies of `engine`.
            ///
            /// # Safety
            /// `engine` is a libdqlite, or at least something that loads a libsqlite3.
            pub(crate) unsafe fn find(
                engine: &libloading::os::unix::Library,
            ) -> Result<Self, libloading::Error> {
                // SAFETY: the signatures are those of SQLite's documented interface. A look-up
                // through the engine's handle searches the engine and its dependencies, not the
                // program.
                unsafe { Ok(Self { $($field: *engine.get::<$type>($name)?,)* }) }
            }
        }
    };
}

sqlite! {
    /// Binds a blob to a parameter; the first one is 1.
    bind_blob = "sqlite3_bind_blob": unsafe extern "C" fn(
        statement: *mut Stmt,
        parameter: c_int,
        value: *const c_void,
        bytes: c_int,
        free: Destructor,
    ) -> c_int;
    /// Binds a number.
    bind_double = "sqlite3_bind_double":
        unsafe extern "C" fn(statement: *mut Stmt, parameter: c_int, value: f64) -> c_int;
    /// Binds an integer.
    bind_int64 = "sqlite3_bind_int64":
        unsafe extern "C" fn(statement: *mut Stmt, parameter: c_int, value: i64) -> c_int;
    /// Binds a text.
    bind_text = "sqlite3_bind_text": unsafe extern "C" fn(
        statement: *mut Stmt,
        parameter: c_int,
        value: *const c_char,
        bytes: c_int,
        free: Destructor,
    ) -> c_int;
    /// The number of parameters of a statement.
    bind_parameter_count = "sqlite3_bind_parameter_count":
        unsafe extern "C" fn(statement: *mut Stmt) -> c_int;
    /// The number of rows that the last INSERT, UPDATE or DELETE of a connection changed.
    changes = "sqlite3_changes": unsafe extern "C" fn(db: *mut Db) -> c_int;
    /// Frees the pages that a connection has cached.
    db_release_memory = "sqlite3_db_release_memory": unsafe extern "C" fn(db: *mut Db) -> c_int;
    /// Sets all parameters of a statement to NULL.
    clear_bindings = "sqlite3_clear_bindings":
        unsafe extern "C" fn(statement: *mut Stmt) -> c_int;
    /// Closes a connection that has no statement left.
    close = "sqlite3_close": unsafe extern "C" fn(db: *mut Db) -> c_int;
    /// Closes a connection after its last statement.
    close_v2 = "sqlite3_close_v2": unsafe extern "C" fn(db: *mut Db) -> c_int;
    /// A blob in the current row, or null if it is empty.
    column_blob = "sqlite3_column_blob":
        unsafe extern "C" fn(statement: *mut Stmt, column: c_int) -> *const c_void;
    /// The size of a blob or text in the current row.
    column_bytes = "sqlite3_column_bytes":
        unsafe extern "C" fn(statement: *mut Stmt, column: c_int) -> c_int;
    /// The number of columns of a result.
    column_count = "sqlite3_column_count": unsafe extern "C" fn(statement: *mut Stmt) -> c_int;
    /// The declared type of a column, or null.
    column_decltype = "sqlite3_column_decltype":
        unsafe extern "C" fn(statement: *mut Stmt, column: c_int) -> *const c_char;
    /// A number in the current row.
    column_double = "sqlite3_column_double":
        unsafe extern "C" fn(statement: *mut Stmt, column: c_int) -> f64;
    /// An integer in the current row.
    column_int64 = "sqlite3_column_int64":
        unsafe extern "C" fn(statement: *mut Stmt, column: c_int) -> i64;
    /// The name of a column, or null without memory.
    column_name = "sqlite3_column_name":
        unsafe extern "C" fn(statement: *mut Stmt, column: c_int) -> *const c_char;
    /// A text in the current row, or null.
    column_text = "sqlite3_column_text":
        unsafe extern "C" fn(statement: *mut Stmt, column: c_int) -> *const c_char;
    /// The storage class of a value in the current row.
    column_type = "sqlite3_column_type":
        unsafe extern "C" fn(statement: *mut Stmt, column: c_int) -> c_int;
    /// Sets the callback for commits and returns the argument of the former one.
    commit_hook = "sqlite3_commit_hook": unsafe extern "C" fn(
        db: *mut Db,
        hook: Option<CommitHook>,
        arg: *mut c_void,
    ) -> *mut c_void;
    /// Sets an option of SQLite, which must not be in use.
    config = "sqlite3_config": unsafe extern "C" fn(option: c_int, ...) -> c_int;
    /// The connection that calls an SQL function.
    context_db_handle = "sqlite3_context_db_handle":
        unsafe extern "C" fn(call: *mut Call) -> *mut Db;
    /// Defines an SQL function of a connection: name, number of arguments, encoding, and an
    /// argument for the functions. The last two are for aggregates.
    create_function = "sqlite3_create_function": unsafe extern "C" fn(
        db: *mut Db,
        name: *const c_char,
        arguments: c_int,
        encoding: c_int,
        arg: *mut c_void,
        function: Option<Function>,
        step: Option<Function>,
        end: Option<unsafe extern "C" fn(*mut Call)>,
    ) -> c_int;
    /// Sets an option of a connection.
    db_config = "sqlite3_db_config": unsafe extern "C" fn(db: *mut Db, option: c_int, ...) -> c_int;
    /// The name of a database of a connection, or null.
    db_filename = "sqlite3_db_filename":
        unsafe extern "C" fn(db: *mut Db, schema: *const c_char) -> *const c_char;
    /// Reads a figure of a connection and its maximum.
    db_status = "sqlite3_db_status": unsafe extern "C" fn(
        db: *mut Db,
        figure: c_int,
        current: *mut c_int,
        highest: *mut c_int,
        reset: c_int,
    ) -> c_int;
    /// The text of the last error of a connection.
    errmsg = "sqlite3_errmsg": unsafe extern "C" fn(db: *mut Db) -> *const c_char;
    /// Runs statements, with a callback for each row.
    exec = "sqlite3_exec": unsafe extern "C" fn(
        db: *mut Db,
        sql: *const c_char,
        callback: Option<ExecCallback>,
        arg: *mut c_void,
        message: *mut *mut c_char,
    ) -> c_int;
    /// Asks or changes something about the file of a database.
    file_control = "sqlite3_file_control": unsafe extern "C" fn(
        db: *mut Db,
        schema: *const c_char,
        operation: c_int,
        arg: *mut c_void,
    ) -> c_int;
    /// Deletes a statement, or nothing if it is null.
    finalize = "sqlite3_finalize": unsafe extern "C" fn(statement: *mut Stmt) -> c_int;
    /// Returns 0 if a transaction is open.
    get_autocommit = "sqlite3_get_autocommit": unsafe extern "C" fn(db: *mut Db) -> c_int;
    /// Interrupts the statements of a connection. It may be called from any thread while the
    /// connection is open.
    interrupt = "sqlite3_interrupt": unsafe extern "C" fn(db: *mut Db);
    /// The row id of the last row that a connection inserted.
    last_insert_rowid = "sqlite3_last_insert_rowid": unsafe extern "C" fn(db: *mut Db) -> i64;
    /// Sets a limit of a connection and returns the former one.
    limit = "sqlite3_limit": unsafe extern "C" fn(db: *mut Db, limit: c_int, new: c_int) -> c_int;
    /// Allocates memory.
    malloc64 = "sqlite3_malloc64": unsafe extern "C" fn(bytes: u64) -> *mut c_void;
    /// Opens a connection.
    open_v2 = "sqlite3_open_v2": unsafe extern "C" fn(
        name: *const c_char,
        db: *mut *mut Db,
        flags: c_int,
        vfs: *const c_char,
    ) -> c_int;
    /// Prepares the first statement of a text.
    prepare_v2 = "sqlite3_prepare_v2": unsafe extern "C" fn(
        db: *mut Db,
        sql: *const c_char,
        bytes: c_int,
        statement: *mut *mut Stmt,
        tail: *mut *const c_char,
    ) -> c_int;
    /// Sets a function that is called after each `steps` steps of SQLite's machine.
    progress_handler = "sqlite3_progress_handler": unsafe extern "C" fn(
        db: *mut Db,
        steps: c_int,
        call: Option<Progress>,
        arg: *mut c_void,
    );
    /// Prepares a statement to run again.
    reset = "sqlite3_reset": unsafe extern "C" fn(statement: *mut Stmt) -> c_int;
    /// Sets the result of an SQL function.
    result_int64 = "sqlite3_result_int64": unsafe extern "C" fn(call: *mut Call, value: i64);
    /// Sets the authorizer, which is called while statements are prepared.
    set_authorizer = "sqlite3_set_authorizer": unsafe extern "C" fn(
        db: *mut Db,
        authorizer: Option<Authorizer>,
        arg: *mut c_void,
    ) -> c_int;
    /// Sets the result of `last_insert_rowid`.
    set_last_insert_rowid = "sqlite3_set_last_insert_rowid":
        unsafe extern "C" fn(db: *mut Db, id: i64);
    /// The text of a statement, or null.
    sql = "sqlite3_sql": unsafe extern "C" fn(statement: *mut Stmt) -> *const c_char;
    /// Moves to the next row, or to the end.
    step = "sqlite3_step": unsafe extern "C" fn(statement: *mut Stmt) -> c_int;
    /// Returns true if a statement writes nothing.
    stmt_readonly = "sqlite3_stmt_readonly": unsafe extern "C" fn(statement: *mut Stmt) -> c_int;
    /// The number of rows that a connection has changed since it was opened.
    total_changes = "sqlite3_total_changes": unsafe extern "C" fn(db: *mut Db) -> c_int;
    /// The argument that was given when the SQL function was defined.
    user_data = "sqlite3_user_data": unsafe extern "C" fn(call: *mut Call) -> *mut c_void;
    /// Finds a file system by its name; null if there is none.
    vfs_find = "sqlite3_vfs_find": unsafe extern "C" fn(name: *const c_char) -> *mut Vfs;
    /// Registers a file system.
    vfs_register = "sqlite3_vfs_register":
        unsafe extern "C" fn(vfs: *mut Vfs, is_default: c_int) -> c_int;
}
