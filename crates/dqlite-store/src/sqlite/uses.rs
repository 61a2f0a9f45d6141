//! The tables and functions that a statement uses, as SQLite tells its authorizer.

use std::cell::RefCell;

use rusqlite::ffi;

use super::authorizer::Action;

thread_local! {
    static USES: RefCell<Option<Vec<Use>>> = const { RefCell::new(None) };
}

/// What a statement does, with its views, triggers and foreign keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Use {
    /// Reads a table.
    Read(String),
    /// Reads no column of a table of any schema, or of a common table. The name is as written.
    Count(String),
    /// Deletes from a table.
    Delete(String),
    /// Inserts into a table. The first insert is that of the statement itself.
    Insert(String),
    /// Changes a column of a table. The rowid has the name `ROWID`.
    Update(String, String),
    /// Calls a function.
    Function(String),
    /// Uses a temporary or attached table, or a name that is not UTF-8.
    Other,
}

impl Use {
    /// Also returns the uses of the statement that `prepare` prepares.
    pub fn record<T>(prepare: impl FnOnce() -> T) -> (T, Vec<Self>) {
        USES.set(Some(Vec::new()));
        let prepared = prepare();
        let uses = USES.take().unwrap_or_default();
        (prepared, uses)
    }

    fn of(action: &Action<'_>) -> Option<Self> {
        let text = |name: Option<&[u8]>| String::from_utf8(name?.to_vec()).ok();
        let table = || text(action.first).filter(|_| matches!(action.database, Some(b"main")));

        let known = match action.code {
            // SQLite names no schema if the statement only counts rows, also of a common table.
            ffi::SQLITE_READ if action.database.is_none() => text(action.first).map(Self::Count),
            ffi::SQLITE_READ => table().map(Self::Read),
            ffi::SQLITE_DELETE => table().map(Self::Delete),
            ffi::SQLITE_INSERT => table().map(Self::Insert),
            ffi::SQLITE_UPDATE => match (table(), text(action.second)) {
                (Some(table), Some(column)) => Some(Self::Update(table, column)),
                _ => None,
            },
            ffi::SQLITE_FUNCTION => text(action.second).map(Self::Function),
            _ => return None,
        };
        Some(known.unwrap_or(Self::Other))
    }
}

/// Call this for each question to the authorizer.
pub(crate) fn note(action: &Action<'_>) {
    USES.with_borrow_mut(|uses| {
        let Some(uses) = uses else { return };
        let Some(new) = Use::of(action) else { return };

        // SQLite asks once for each column that is read, so repetitions are left out. Each insert
        // counts: a trigger can insert into the table of its own statement.
        let is_repetition = uses.last() == Some(&new) && !matches!(new, Use::Insert(_));
        if !is_repetition {
            uses.push(new);
        }
    });
}
