//! The boundary to SQLite's C interface: the file system, and what `rusqlite` cannot do.
//!
//! The main file of a connection is a [`View`]. Its journal refers to the old pages of that view.
//! Temporary files have no name.
//!
//! | part | files |
//! | --- | --- |
//! | the methods of files | `file` for the main file, `journal`, and `temporary` for all others |
//! | SQLite's memory | `allocator`, which asks the [`limits`](crate::sqlite::limits) |
//! | hooks | `auto_vacuum`, `drop_watch`, `insert_hook`, `preupdate`, and the authorizer here |
//! | functions that need the C interface | `change_counts`, `declared_types`, `repeatable` |
//! | the process | `extensions`, `crash` |

#![expect(unsafe_code, reason = "SQLite calls a file system through C")]

#[cfg(target_os = "linux")]
mod allocator;
pub(crate) mod auto_vacuum;
pub(crate) mod change_counts;
#[cfg(target_os = "linux")]
pub(crate) mod crash;
mod declared_types;
#[cfg(target_os = "linux")]
pub(crate) mod drop_watch;
pub(crate) mod extensions;
mod file;
pub(crate) mod insert_hook;
#[cfg(target_os = "linux")]
mod journal;
// Only nodes use it, and the SQLite that `rusqlite` bundles for other systems lacks the hook.
#[cfg(target_os = "linux")]
pub(crate) mod preupdate;
mod repeatable;
#[cfg(target_os = "linux")]
mod temporary;

use std::ffi::{CStr, c_char, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;
use std::sync::{Arc, LazyLock, Mutex};

use rusqlite::{Connection, OpenFlags, ffi};

use self::file::File;
use crate::sqlite::authorizer::{Action, Rules};
use crate::sqlite::uses;
use crate::sqlite::view::View;

const NAME: &CStr = c"dqlite-store";
/// Stands before each name, so that SQLite takes none for a URI or for `:memory:`.
const PREFIX: &str = "/";

/// Configures SQLite and registers the file system, once in a process.
pub(crate) fn initialize() -> rusqlite::Result<()> {
    static REGISTERED: LazyLock<c_int> = LazyLock::new(register);
    check(*REGISTERED)
}

/// Opens a connection to an empty file, which [`attach`] can replace.
pub(crate) fn open(name: &str, is_read_only: bool) -> rusqlite::Result<Connection> {
    initialize()?;

    let mode = if is_read_only {
        OpenFlags::SQLITE_OPEN_READ_ONLY
    } else {
        OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE
    };
    let flags = mode | OpenFlags::SQLITE_OPEN_NO_MUTEX | OpenFlags::SQLITE_OPEN_PRIVATE_CACHE;
    let connection = Connection::open_with_flags_and_vfs(format!("{PREFIX}{name}"), flags, NAME)?;

    declared_types::add(&connection)?;
    repeatable::add(&connection)?;
    extensions::add_to(&connection)?;
    Ok(connection)
}

/// Makes a view the main file of a connection from [`open`].
pub(crate) fn attach(connection: &Connection, view: Arc<Mutex<View>>) -> rusqlite::Result<()> {
    let mut file = ptr::null_mut::<ffi::sqlite3_file>();
    // SAFETY: the connection is open, and this operation stores a pointer to its main file. No call
    // of SQLite is running on it, because a connection is not `Sync`.
    unsafe {
        let (operation, place) = (ffi::SQLITE_FCNTL_FILE_POINTER, (&raw mut file).cast());
        check(ffi::sqlite3_file_control(
            connection.handle(),
            ptr::null(),
            operation,
            place,
        ))?;
        check(File::attach(file, view))
    }
}

/// Restricts a connection to what these rules allow; `None` allows everything.
///
/// The authorizer of `rusqlite` panics on names that are not UTF-8.
pub(crate) fn authorize(connection: &Connection, rules: Option<Rules>) -> rusqlite::Result<()> {
    unsafe extern "C" fn free(rules: *mut c_void) {
        // SAFETY: SQLite passes the box below, once.
        drop(unsafe { Box::from_raw(rules.cast::<Rules>()) });
    }

    // SAFETY: the connection is open, and no call of SQLite is running on it. It owns the box, and
    // frees it when it closes or gets the next one, which no authorizer then points to.
    unsafe {
        let handle = connection.handle();
        check(ffi::sqlite3_set_authorizer(handle, None, ptr::null_mut()))?;
        let Some(rules) = rules else { return Ok(()) };

        let rules = Box::into_raw(Box::new(rules)).cast();
        check(ffi::sqlite3_set_clientdata(
            handle,
            NAME.as_ptr(),
            rules,
            Some(free),
        ))?;
        check(ffi::sqlite3_set_authorizer(handle, Some(ask), rules))
    }
}

/// Rusqlite has no function for this.
pub(crate) fn set_last_insert_rowid(connection: &Connection, rowid: i64) {
    // SAFETY: the connection is open.
    unsafe { ffi::sqlite3_set_last_insert_rowid(connection.handle(), rowid) };
}

/// Returns true if the connection has opened no temporary database, and has attached none.
pub(crate) fn has_only_main(connection: &Connection) -> bool {
    // SAFETY: the connection is open.
    unsafe {
        ffi::sqlite3_db_filename(connection.handle(), c"temp".as_ptr()).is_null()
            && ffi::sqlite3_db_name(connection.handle(), 2).is_null()
    }
}

/// The memory of the connection's page caches.
pub(crate) fn cache_bytes(connection: &Connection) -> usize {
    let (mut bytes, mut highest) = (0, 0);
    // SAFETY: the connection is open, and both pointers are places for a number.
    unsafe {
        let (handle, counter) = (connection.handle(), ffi::SQLITE_DBSTATUS_CACHE_USED);
        ffi::sqlite3_db_status(handle, counter, &raw mut bytes, &raw mut highest, 0);
    }
    bytes.cast_unsigned() as usize
}

/// Returns true while a deferred foreign key is violated.
pub(crate) fn has_deferred_violation(connection: &Connection) -> bool {
    let (mut is_violated, mut highest) = (0, 0);
    // SAFETY: the connection is open, and both pointers are places for a number.
    unsafe {
        let (handle, counter) = (connection.handle(), ffi::SQLITE_DBSTATUS_DEFERRED_FKS);
        ffi::sqlite3_db_status(handle, counter, &raw mut is_violated, &raw mut highest, 0);
    }
    is_violated != 0
}

fn check(code: c_int) -> rusqlite::Result<()> {
    match code {
        ffi::SQLITE_OK => Ok(()),
        _ => Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None)),
    }
}

fn register() -> c_int {
    #[cfg(target_os = "linux")]
    allocator::install();
    // SAFETY: both options get the arguments that they take. SQLite refuses them without an effect
    // if it is in use already. The system's file system is static, and ours is never freed.
    unsafe {
        // Statistics would put one mutex around all allocations of the process.
        ffi::sqlite3_config(ffi::SQLITE_CONFIG_MEMSTATUS, 0 as c_int);
        // A page cache takes its memory page by page, so that an idle connection has little.
        let none = ptr::null_mut::<c_void>();
        ffi::sqlite3_config(ffi::SQLITE_CONFIG_PAGECACHE, none, 0 as c_int, 0 as c_int);

        let system = ffi::sqlite3_vfs_find(c"unix".as_ptr());
        if system.is_null() {
            return ffi::SQLITE_ERROR;
        }

        // The other methods are about sleep, randomness and libraries, and ignore their receiver.
        let ours = ffi::sqlite3_vfs {
            szOsFile: File::BYTES,
            pNext: ptr::null_mut(),
            zName: NAME.as_ptr(),
            pAppData: ptr::null_mut(),
            xOpen: Some(open_file),
            xDelete: Some(delete),
            xAccess: Some(access),
            xFullPathname: Some(full_pathname),
            xCurrentTimeInt64: Some(repeatable::current_time),
            ..*system
        };
        ffi::sqlite3_vfs_register(Box::into_raw(Box::new(ours)), 0)
    }
}

unsafe extern "C" fn open_file(
    _: *mut ffi::sqlite3_vfs,
    name: *const c_char,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
    flags_out: *mut c_int,
) -> c_int {
    // SAFETY: SQLite passes memory for a file. `flags_out` is null or a place for a number.
    unsafe {
        // SQLite closes a file that has methods, even if its opening has failed.
        (*file).pMethods = ptr::null();
        if !flags_out.is_null() {
            flags_out.write(flags);
        }

        match name.is_null() {
            #[cfg(target_os = "linux")]
            true => temporary::open(file, flags),
            #[cfg(target_os = "linux")]
            false if flags & ffi::SQLITE_OPEN_MAIN_JOURNAL != 0 => journal::open(file, name),
            false if flags & ffi::SQLITE_OPEN_MAIN_DB != 0 => {
                File::create(file);
                ffi::SQLITE_OK
            }
            _ => ffi::SQLITE_CANTOPEN,
        }
    }
}

extern "C" fn delete(_: *mut ffi::sqlite3_vfs, _: *const c_char, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

/// No journal outlives its transaction, and there is never a WAL.
unsafe extern "C" fn access(
    _: *mut ffi::sqlite3_vfs,
    _: *const c_char,
    _: c_int,
    exists: *mut c_int,
) -> c_int {
    // SAFETY: SQLite passes a place for the answer.
    unsafe { exists.write(0) };
    ffi::SQLITE_OK
}

/// The path is the name of the database, which `PRAGMA database_list` shows.
unsafe extern "C" fn full_pathname(
    _: *mut ffi::sqlite3_vfs,
    name: *const c_char,
    capacity: c_int,
    output: *mut c_char,
) -> c_int {
    // SAFETY: SQLite passes a text.
    let name = unsafe { CStr::from_ptr(name) }.to_bytes_with_nul();
    match name.strip_prefix(PREFIX.as_bytes()) {
        Some(name) if c_int::try_from(name.len()).is_ok_and(|bytes| bytes <= capacity) => {
            // SAFETY: the output is another buffer, and has room for `capacity` bytes.
            unsafe { ptr::copy_nonoverlapping(name.as_ptr(), output.cast(), name.len()) };
            ffi::SQLITE_OK
        }
        _ => ffi::SQLITE_CANTOPEN,
    }
}

unsafe extern "C" fn ask(
    rules: *mut c_void,
    code: c_int,
    first: *const c_char,
    second: *const c_char,
    database: *const c_char,
    inside: *const c_char,
) -> c_int {
    // SAFETY: SQLite passes null or texts that outlive the call, and the argument of `authorize`.
    let (action, rules) = unsafe {
        let action = Action {
            code,
            first: text(first),
            second: text(second),
            database: text(database),
            inside: text(inside),
        };
        (action, &*rules.cast::<Rules>())
    };

    let verdict = || {
        uses::note(&action);
        rules.verdict(&action)
    };
    catch_unwind(AssertUnwindSafe(verdict)).unwrap_or(ffi::SQLITE_DENY)
}

/// # Safety
/// `text` is null, or ends with NUL and lives as long as the result.
unsafe fn text<'a>(text: *const c_char) -> Option<&'a [u8]> {
    // SAFETY: as the caller promises.
    (!text.is_null()).then(|| unsafe { CStr::from_ptr(text) }.to_bytes())
}
