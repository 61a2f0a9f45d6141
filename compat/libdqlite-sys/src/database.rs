//! SQLite itself, for database files of this machine.
//!
//! [`LocalSqlite::load`] loads a libsqlite3 that no node uses: its functions call each other, not
//! those that the executable exports for the engine. Therefore a process loads either an engine or
//! this.

use std::error::Error as _;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::fmt;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::ptr;

use libloading::os::unix;

use crate::sqlite::{Db, OK, ROW, Stmt};

const DONE: c_int = 101;
const OPEN_READ_ONLY: c_int = 0x1;
const OPEN_READ_WRITE: c_int = 0x2;
const OPEN_CREATE: c_int = 0x4;
const LIMIT_ATTACHED: c_int = 7;

macro_rules! functions {
    ($($field:ident = $name:literal: $type:ty;)*) => {
        #[derive(Clone, Copy, Debug)]
        struct Functions { $($field: $type,)* }

        impl Functions {
            /// # Safety
            /// `library` is a libsqlite3.
            unsafe fn find(library: &unix::Library) -> Result<Self, libloading::Error> {
                // SAFETY: the signatures are those of SQLite's documented interface.
                unsafe { Ok(Self { $($field: *library.get::<$type>($name)?,)* }) }
            }
        }
    };
}

type Destructor = Option<unsafe extern "C" fn(*mut c_void)>;

functions! {
    bind_blob = "sqlite3_bind_blob64":
        unsafe extern "C" fn(*mut Stmt, c_int, *const c_void, u64, Destructor) -> c_int;
    bind_double = "sqlite3_bind_double": unsafe extern "C" fn(*mut Stmt, c_int, f64) -> c_int;
    bind_int64 = "sqlite3_bind_int64": unsafe extern "C" fn(*mut Stmt, c_int, i64) -> c_int;
    bind_null = "sqlite3_bind_null": unsafe extern "C" fn(*mut Stmt, c_int) -> c_int;
    bind_text = "sqlite3_bind_text64":
        unsafe extern "C" fn(*mut Stmt, c_int, *const c_char, u64, Destructor, u8) -> c_int;
    close = "sqlite3_close_v2": unsafe extern "C" fn(*mut Db) -> c_int;
    column_blob = "sqlite3_column_blob":
        unsafe extern "C" fn(*mut Stmt, c_int) -> *const c_void;
    column_bytes = "sqlite3_column_bytes": unsafe extern "C" fn(*mut Stmt, c_int) -> c_int;
    column_count = "sqlite3_column_count": unsafe extern "C" fn(*mut Stmt) -> c_int;
    column_double = "sqlite3_column_double": unsafe extern "C" fn(*mut Stmt, c_int) -> f64;
    column_int64 = "sqlite3_column_int64": unsafe extern "C" fn(*mut Stmt, c_int) -> i64;
    column_name = "sqlite3_column_name":
        unsafe extern "C" fn(*mut Stmt, c_int) -> *const c_char;
    column_text = "sqlite3_column_text": unsafe extern "C" fn(*mut Stmt, c_int) -> *const c_char;
    column_type = "sqlite3_column_type": unsafe extern "C" fn(*mut Stmt, c_int) -> c_int;
    complete = "sqlite3_complete": unsafe extern "C" fn(*const c_char) -> c_int;
    errmsg = "sqlite3_errmsg": unsafe extern "C" fn(*mut Db) -> *const c_char;
    extended_errcode = "sqlite3_extended_errcode": unsafe extern "C" fn(*mut Db) -> c_int;
    finalize = "sqlite3_finalize": unsafe extern "C" fn(*mut Stmt) -> c_int;
    get_autocommit = "sqlite3_get_autocommit": unsafe extern "C" fn(*mut Db) -> c_int;
    libversion = "sqlite3_libversion": unsafe extern "C" fn() -> *const c_char;
    limit = "sqlite3_limit": unsafe extern "C" fn(*mut Db, c_int, c_int) -> c_int;
    open = "sqlite3_open_v2":
        unsafe extern "C" fn(*const c_char, *mut *mut Db, c_int, *const c_char) -> c_int;
    prepare = "sqlite3_prepare_v2": unsafe extern "C" fn(
        *mut Db, *const c_char, c_int, *mut *mut Stmt, *mut *const c_char
    ) -> c_int;
    reset = "sqlite3_reset": unsafe extern "C" fn(*mut Stmt) -> c_int;
    step = "sqlite3_step": unsafe extern "C" fn(*mut Stmt) -> c_int;
}

/// An error of SQLite, or of loading it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct SqliteError {
    /// The extended result code; 0 if the library did not load.
    pub code: i32,
    /// What SQLite says.
    pub message: String,
}

impl SqliteError {
    /// The primary result code.
    pub const fn primary(&self) -> i32 {
        self.code & 0xff
    }

    fn new(code: c_int, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { code, message }
    }
}

/// A SQLite that was loaded for local files.
#[derive(Debug)]
pub struct LocalSqlite {
    path: PathBuf,
    functions: Functions,
}

impl LocalSqlite {
    /// Loads the libsqlite3 at `path`. A bare file name means the one of the system. It is never
    /// closed.
    pub fn load(path: &Path) -> Result<Self, SqliteError> {
        // With RTLD_DEEPBIND the library prefers its own functions to those of the executable.
        let flags = unix::RTLD_NOW | unix::RTLD_LOCAL | libc::RTLD_DEEPBIND;
        let unusable = |error: libloading::Error| {
            let reason = error
                .source()
                .map_or_else(|| error.to_string(), ToString::to_string);
            SqliteError::new(0, format!("{}: {reason}", path.display()))
        };
        // SAFETY: the initialisers of libsqlite3 do nothing that concerns this process.
        let library = unsafe { unix::Library::open(Some(path), flags) }.map_err(unusable)?;
        // SAFETY: the names are those of a libsqlite3.
        let functions = unsafe { Functions::find(&library) }.map_err(unusable)?;
        // The functions must stay valid.
        let _ = library.into_raw();
        let path = path.to_owned();
        Ok(Self { path, functions })
    }

    /// Where it was loaded from.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The release.
    pub fn version(&self) -> String {
        // SAFETY: a constant text.
        unsafe { CStr::from_ptr((self.functions.libversion)()) }
            .to_string_lossy()
            .into_owned()
    }

    /// Returns true if `sql` ends with a complete statement.
    pub fn is_complete(&self, sql: &CStr) -> bool {
        // SAFETY: a text that ends with NUL.
        unsafe { (self.functions.complete)(sql.as_ptr()) != 0 }
    }

    /// Opens an existing database for reading.
    pub fn open(&self, path: &Path) -> Result<Database<'_>, SqliteError> {
        self.open_with(path, OPEN_READ_ONLY)
    }

    /// Opens a database for writing and creates it if necessary.
    pub fn create(&self, path: &Path) -> Result<Database<'_>, SqliteError> {
        self.open_with(path, OPEN_READ_WRITE | OPEN_CREATE)
    }

    fn open_with(&self, path: &Path, flags: c_int) -> Result<Database<'_>, SqliteError> {
        let name = CString::new(path.as_os_str().as_encoded_bytes())
            .map_err(|_| SqliteError::new(0, "a path with a NUL character"))?;
        let mut raw = ptr::null_mut();
        // SAFETY: valid pointers. Also after an error `raw` must be closed, which `Database` does.
        let code =
            unsafe { (self.functions.open)(name.as_ptr(), &raw mut raw, flags, ptr::null()) };
        let database = Database {
            raw,
            functions: &self.functions,
        };
        if raw.is_null() {
            return Err(SqliteError::new(code, "out of memory"));
        }
        database.check(code)?;
        // Scripts must not reach other files.
        // SAFETY: an open connection.
        unsafe { (self.functions.limit)(raw, LIMIT_ATTACHED, 0) };
        Ok(database)
    }
}

/// A connection to a local database file. It is used by one thread.
pub struct Database<'s> {
    raw: *mut Db,
    functions: &'s Functions,
}

impl Database<'_> {
    /// Runs all statements of a script. Rows are discarded.
    pub fn execute(&self, script: &str) -> Result<(), SqliteError> {
        let mut rest = script;
        while !rest.trim().is_empty() {
            let (statement, after) = self.prepare_first(rest)?;
            if let Some(mut statement) = statement {
                while statement.step()? {}
            }
            rest = rest.get(after..).unwrap_or_default();
        }
        Ok(())
    }

    /// Compiles one statement.
    pub fn prepare(&self, sql: &str) -> Result<Statement<'_>, SqliteError> {
        let (statement, _) = self.prepare_first(sql)?;
        statement.ok_or_else(|| SqliteError::new(0, "an empty statement"))
    }

    /// The first column of the first row as an integer; 0 without a row.
    pub fn integer(&self, sql: &str) -> Result<i64, SqliteError> {
        let mut statement = self.prepare(sql)?;
        let has_row = statement.step()?;
        Ok(match statement.value(0) {
            LocalValue::Integer(number) if has_row => number,
            _ => 0,
        })
    }

    /// Writes the committed state to a new file, without free pages. Row ids stay as they are.
    pub fn vacuum_into(&self, path: &Path) -> Result<(), SqliteError> {
        // SAFETY: an open connection. SQLite attaches the new file for this statement.
        unsafe { (self.functions.limit)(self.raw, LIMIT_ATTACHED, 1) };
        let name = LocalValue::Text(path.as_os_str().as_encoded_bytes());
        let written = self
            .prepare("VACUUM INTO ?")
            .and_then(|mut copy| copy.run(&[name]));
        // SAFETY: an open connection.
        unsafe { (self.functions.limit)(self.raw, LIMIT_ATTACHED, 0) };
        written
    }

    /// Returns true if no transaction is open.
    pub fn is_autocommit(&self) -> bool {
        // SAFETY: an open connection.
        unsafe { (self.functions.get_autocommit)(self.raw) != 0 }
    }

    /// Compiles the first statement of a text; `None` for a comment. Also returns the length of
    /// what was read.
    fn prepare_first(&self, sql: &str) -> Result<(Option<Statement<'_>>, usize), SqliteError> {
        let bytes = c_int::try_from(sql.len())
            .map_err(|_| SqliteError::new(0, "a statement of more than 2 GiB"))?;
        let start = sql.as_ptr().cast::<c_char>();
        let (mut raw, mut tail) = (ptr::null_mut(), ptr::null());
        // SAFETY: an open connection, a text with its length, and places for both results.
        let code = unsafe {
            (self.functions.prepare)(self.raw, start, bytes, &raw mut raw, &raw mut tail)
        };
        self.check(code)?;
        let read = (tail as usize).saturating_sub(start as usize);
        let statement = (!raw.is_null()).then_some(Statement {
            raw,
            database: self,
            has_ended: false,
            not_shared: PhantomData,
        });
        Ok((statement, read.min(sql.len())))
    }

    fn check(&self, code: c_int) -> Result<(), SqliteError> {
        if code == OK {
            return Ok(());
        }
        // SAFETY: a connection that was opened, perhaps without success. The text is copied.
        let (code, message) = unsafe {
            let message = CStr::from_ptr((self.functions.errmsg)(self.raw));
            let code = (self.functions.extended_errcode)(self.raw);
            (code, message.to_string_lossy().into_owned())
        };
        Err(SqliteError { code, message })
    }
}

impl fmt::Debug for Database<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Database").finish_non_exhaustive()
    }
}

impl Drop for Database<'_> {
    fn drop(&mut self) {
        // SAFETY: opened once, closed once; statements borrow the database, so they have ended.
        // Null is permitted.
        unsafe { (self.functions.close)(self.raw) };
    }
}

/// A value in the current row, or a parameter.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum LocalValue<'a> {
    /// NULL.
    Null,
    /// An integer.
    Integer(i64),
    /// A floating-point number.
    Real(f64),
    /// Text as UTF-8, unless invalid bytes were stored.
    Text(&'a [u8]),
    /// Bytes.
    Blob(&'a [u8]),
}

/// A compiled statement.
pub struct Statement<'d> {
    raw: *mut Stmt,
    database: &'d Database<'d>,
    /// SQLite would begin again.
    has_ended: bool,
    not_shared: PhantomData<*mut Stmt>,
}

impl Statement<'_> {
    /// Moves to the next row. Returns false at the end.
    pub fn step(&mut self) -> Result<bool, SqliteError> {
        if self.has_ended {
            return Ok(false);
        }
        // SAFETY: a valid statement; `&mut` ends the borrows of the current row.
        match unsafe { (self.functions().step)(self.raw) } {
            ROW => Ok(true),
            DONE => {
                self.has_ended = true;
                Ok(false)
            }
            code => {
                self.database.check(code)?;
                Err(SqliteError::new(code, "the statement failed"))
            }
        }
    }

    /// The number of columns.
    pub fn columns(&self) -> usize {
        // SAFETY: a valid statement.
        usize::try_from(unsafe { (self.functions().column_count)(self.raw) }).unwrap_or(0)
    }

    /// The name of a column.
    pub fn name(&self, column: usize) -> String {
        let Some(index) = self.index(column) else {
            return String::new();
        };
        // SAFETY: a valid statement and an existing column. The text is copied at once.
        let name = unsafe {
            let name = (self.functions().column_name)(self.raw, index);
            (!name.is_null()).then(|| CStr::from_ptr(name).to_string_lossy().into_owned())
        };
        name.unwrap_or_default()
    }

    /// The value of a column in the current row; NULL if there is no such column or row.
    pub fn value(&self, column: usize) -> LocalValue<'_> {
        let Some(index) = self.index(column) else {
            return LocalValue::Null;
        };
        let functions = self.functions();
        // SAFETY: a valid statement and an existing column. The type is read before any conversion,
        // and each type is always read by the same function, so that earlier pointers stay valid
        // until the next step, which needs `&mut`.
        unsafe {
            match (functions.column_type)(self.raw, index) {
                1 => LocalValue::Integer((functions.column_int64)(self.raw, index)),
                2 => LocalValue::Real((functions.column_double)(self.raw, index)),
                3 => {
                    let start = (functions.column_text)(self.raw, index);
                    LocalValue::Text(self.bytes(index, start.cast()))
                }
                4 => {
                    let start = (functions.column_blob)(self.raw, index);
                    LocalValue::Blob(self.bytes(index, start.cast()))
                }
                _ => LocalValue::Null,
            }
        }
    }

    /// Runs the statement with these parameters to its end.
    pub fn run(&mut self, values: &[LocalValue<'_>]) -> Result<(), SqliteError> {
        for (number, value) in (1..).zip(values) {
            self.bind(number, *value)?;
        }
        self.has_ended = false;
        let ended = loop {
            match self.step() {
                Ok(true) => {}
                Ok(false) => break Ok(()),
                Err(error) => break Err(error),
            }
        };
        for (number, _) in (1..).zip(values) {
            // SAFETY: a valid statement. It must not keep the pointers to the values.
            unsafe {
                (self.functions().reset)(self.raw);
                (self.functions().bind_null)(self.raw, number);
            }
        }
        ended
    }

    /// Binds a value. The caller ends the use of the value before it returns.
    fn bind(&self, number: c_int, value: LocalValue<'_>) -> Result<(), SqliteError> {
        const UTF8: u8 = 1;
        let functions = self.functions();
        // SAFETY: a valid statement. Without a destructor SQLite keeps the pointer; `run` unbinds
        // it before the value ends.
        let code = unsafe {
            match value {
                LocalValue::Null => (functions.bind_null)(self.raw, number),
                LocalValue::Integer(value) => (functions.bind_int64)(self.raw, number, value),
                LocalValue::Real(value) => (functions.bind_double)(self.raw, number, value),
                LocalValue::Text(text) => {
                    let (start, bytes) = (text.as_ptr().cast(), text.len() as u64);
                    (functions.bind_text)(self.raw, number, start, bytes, None, UTF8)
                }
                LocalValue::Blob(blob) => {
                    let (start, bytes) = (blob.as_ptr().cast(), blob.len() as u64);
                    (functions.bind_blob)(self.raw, number, start, bytes, None)
                }
            }
        };
        self.database.check(code)
    }

    /// # Safety
    /// `start` is the address of the value of this column in the current row, or null.
    unsafe fn bytes(&self, column: c_int, start: *const u8) -> &[u8] {
        if start.is_null() {
            return &[];
        }
        // SAFETY: SQLite keeps the value until the next step, which needs `&mut self`.
        unsafe {
            let bytes = (self.functions().column_bytes)(self.raw, column);
            std::slice::from_raw_parts(start, usize::try_from(bytes).unwrap_or(0))
        }
    }

    fn index(&self, column: usize) -> Option<c_int> {
        (column < self.columns()).then(|| c_int::try_from(column).ok())?
    }

    const fn functions(&self) -> &Functions {
        self.database.functions
    }
}

impl fmt::Debug for Statement<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Statement").finish_non_exhaustive()
    }
}

impl Drop for Statement<'_> {
    fn drop(&mut self) {
        // SAFETY: compiled once, finalized once, before its connection is closed.
        unsafe { (self.functions().finalize)(self.raw) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sqlite() -> Option<LocalSqlite> {
        LocalSqlite::load("libsqlite3.so.0".as_ref()).ok()
    }

    #[test]
    fn values_are_written_and_read() {
        // Only on machines with a SQLite.
        let Some(sqlite) = sqlite() else { return };
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.db");
        let values = [
            LocalValue::Null,
            LocalValue::Integer(i64::MIN),
            LocalValue::Real(0.1),
            LocalValue::Text(b"a\0b"),
            LocalValue::Text(b""),
            LocalValue::Blob(&[0, 255]),
            LocalValue::Blob(&[]),
        ];
        let database = sqlite.create(&path).unwrap();
        database
            .execute("CREATE TABLE t (v); -- a comment\n CREATE TABLE u (v);")
            .unwrap();
        let mut insert = database.prepare("INSERT INTO t VALUES (?)").unwrap();
        for value in values {
            insert.run(&[value]).unwrap();
        }
        let reader = sqlite.open(&path).unwrap();
        let mut rows = reader.prepare("SELECT v FROM t ORDER BY rowid").unwrap();
        for value in values {
            assert!(rows.step().unwrap());
            assert_eq!(rows.value(0), value);
            assert_eq!(rows.value(1), LocalValue::Null);
        }
        assert!(!rows.step().unwrap());
        assert!(!rows.step().unwrap(), "the end stays the end");
        assert_eq!(rows.name(0), "v");
        assert_eq!(reader.integer("SELECT count(*) FROM t").unwrap(), 7);
    }

    #[test]
    fn errors_have_text_and_code() {
        let Some(sqlite) = sqlite() else { return };
        let folder = tempfile::tempdir().unwrap();
        let error = sqlite.open(&folder.path().join("none")).unwrap_err();
        assert_eq!(
            (error.primary(), error.to_string().as_str()),
            (14, "unable to open database file")
        );
        let database = sqlite.create(&folder.path().join("a.db")).unwrap();
        let error = database.execute("SELECT missing").unwrap_err();
        assert_eq!(error.to_string(), "no such column: missing");
        let error = database.execute("ATTACH '/tmp/other.db' AS o").unwrap_err();
        assert!(error.to_string().contains("too many attached"), "{error}");
    }
}
