//! A SQLite connection that only reads one database.

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int};
use std::ptr;

use dqlite_proto::ParamsRef;
use libdqlite_sys::Stmt;
use libdqlite_sys::file_system::{OPEN_EXTENDED_CODES, OPEN_NO_MUTEX, OPEN_READ_ONLY};
use libdqlite_sys::sqlite::{Authorizer, Db, OK, Sqlite};

use super::file_system::{self, with_view};
use super::view::DatabaseView;
use crate::engine::bind_value::bind_value;

/// Pages that a connection keeps between queries. They are copies of what is in memory anyway, and
/// each database has connections of its own.
const MAX_CACHED_PAGES: u64 = 64;

/// One thread at a time uses it.
#[derive(Debug)]
pub(super) struct Connection {
    db: *mut Db,
    /// What its file shows. SQLite has the same pointer.
    view: *mut DatabaseView,
    /// How many pages the view had read when the cache was last emptied.
    emptied_at: Cell<u64>,
    sqlite: &'static Sqlite,
}

impl Connection {
    pub(super) fn open(
        sqlite: &'static Sqlite,
        view: DatabaseView,
        authorizer: Authorizer,
    ) -> Option<Self> {
        let mut connection = Self {
            db: ptr::null_mut(),
            view: Box::into_raw(Box::new(view)),
            emptied_at: Cell::new(0),
            sqlite,
        };
        let db = &raw mut connection.db;
        let flags = OPEN_READ_ONLY | OPEN_NO_MUTEX | OPEN_EXTENDED_CODES;
        let name = file_system::NAME.as_ptr();
        // SAFETY: valid names and a place for the connection, which `connection` closes, also after
        // an error.
        let is_open = unsafe {
            with_view(connection.view, || (sqlite.open_v2)(name, db, flags, name)) == OK
                && (sqlite.set_authorizer)(connection.db, Some(authorizer), ptr::null_mut()) == OK
        };
        is_open.then_some(connection)
    }

    pub(super) const fn db(&self) -> *mut Db {
        self.db
    }

    pub(super) const fn sqlite(&self) -> &'static Sqlite {
        self.sqlite
    }

    /// Prepares the first statement of a text. Returns it and its length. The statement is null if
    /// there is none. The error is SQLite's result code.
    pub(super) fn prepare(&self, sql: &[u8]) -> Result<(*mut Stmt, usize), c_int> {
        /// `SQLITE_TOOBIG`.
        const TOO_BIG: c_int = 18;
        let length = c_int::try_from(sql.len()).map_err(|_| TOO_BIG)?;
        let (mut statement, mut tail) = (ptr::null_mut(), ptr::null());
        let start = sql.as_ptr().cast::<c_char>();
        // SAFETY: an open connection, a text with its length, and places for both results.
        let code = unsafe {
            (self.sqlite.prepare_v2)(self.db, start, length, &raw mut statement, &raw mut tail)
        };
        if code == OK {
            Ok((statement, (tail as usize).saturating_sub(start as usize)))
        } else {
            Err(code)
        }
    }

    /// Binds the parameters, which must stay valid until they are cleared. Missing ones are NULL.
    /// Returns false if there are too many, or if one cannot be bound.
    pub(super) fn bind(&self, statement: *mut Stmt, params: ParamsRef<'_>) -> bool {
        // SAFETY: a statement of this connection.
        let count = unsafe { (self.sqlite.bind_parameter_count)(statement) };
        let fits = usize::try_from(count).is_ok_and(|count| params.len() <= count);
        fits && (1..).zip(params.values()).all(|(number, value)| {
            // SAFETY: as above. The caller clears the parameters before the values end.
            unsafe { bind_value(self.sqlite, statement, number, value) }
        })
    }

    /// The text of the last error.
    pub(super) fn message(&self) -> String {
        // SAFETY: an open connection, whose text is copied at once.
        unsafe { CStr::from_ptr((self.sqlite.errmsg)(self.db)) }
            .to_string_lossy()
            .into_owned()
    }

    /// Empties the cache if it may have grown too large. Call this after each query.
    pub(super) fn limit_cache(&self) {
        // SAFETY: the view lives as long as this, and only this thread uses it.
        let read = unsafe { &*self.view }.pages_read();
        if read - self.emptied_at.get() > MAX_CACHED_PAGES {
            self.emptied_at.set(read);
            // SAFETY: an open connection.
            unsafe { (self.sqlite.db_release_memory)(self.db) };
        }
    }

    /// Returns true if the last statement failed because its state cannot be read any more.
    pub(super) fn has_lost_state(&self) -> bool {
        // SAFETY: the view lives as long as this, and only this thread uses it.
        unsafe { &*self.view }.is_lost()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // SAFETY: opened once, closed once, and its statements are deleted; null is permitted. Then
        // nobody has the pointer to the view.
        unsafe {
            (self.sqlite.close_v2)(self.db);
            drop(Box::from_raw(self.view));
        }
    }
}
