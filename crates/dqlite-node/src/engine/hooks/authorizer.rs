//! `sqlite3_set_authorizer`: denies dangerous statements that the engine's authorizer allows, and
//! sets the limits of a connection.
//!
//! libdqlite 1.18.7 allows ATTACH unless the name is a literal; this opens any file the node may
//! open, without replication. Some pragmas change the whole process or create databases that no
//! node can restore. Writes to shadow tables and to database pages have the same effect.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr;
use std::sync::OnceLock;

use libdqlite_sys::sqlite::{
    ACTION_ATTACH, ACTION_FUNCTION, ACTION_PRAGMA, Authorizer, CONFIG_DEFENSIVE, DENY, Db,
    LIMIT_LENGTH, MISUSE,
};

use super::client_session;
use super::original::sqlite;

/// Maximum size of a value and of a row in bytes. Larger ones cannot be replicated, because a
/// message between nodes is limited to 500 MiB.
pub(in crate::engine) const MAX_LENGTH: c_int = 480 << 20;

/// Pragmas that may be read but not set.
const READ_ONLY: [&str; 7] = [
    "case_sensitive_like",
    "data_store_directory",
    "hard_heap_limit",
    "ignore_check_constraints",
    "soft_heap_limit",
    "temp_store_directory",
    "writable_schema",
];
/// A pragma that needs no argument to take effect.
const FORBIDDEN: &str = "delete_database";
/// A function that writes although SQLite treats its statement as read-only; see `stmt_readonly`.
const WRITER: &str = "optimize";
/// A function that returns and accepts addresses in the memory of the process.
const TOKENIZER: &str = "fts3_tokenizer";

/// The engine's authorizer; all its connections use the same one.
static ENGINE_AUTHORIZER: OnceLock<EngineAuthorizer> = OnceLock::new();

struct EngineAuthorizer {
    ask: Authorizer,
    arg: *mut c_void,
}

// SAFETY: only passed back to the engine, which allows its use on any of its threads.
unsafe impl Send for EngineAuthorizer {}
// SAFETY: as above.
unsafe impl Sync for EngineAuthorizer {}

/// Installs our authorizer in front of the engine's, and sets the limits of the connection.
///
/// # Safety
/// The same as for SQLite: an open connection, and an authorizer that lives as long.
pub unsafe fn set_authorizer(db: *mut Db, ask: Option<Authorizer>, arg: *mut c_void) -> c_int {
    let Some(real) = sqlite() else { return MISUSE };
    // SAFETY: the connection and the authorizer are the caller's. The argument of ours is the
    // connection itself.
    unsafe {
        let Some(ask) = ask else {
            return (real.set_authorizer)(db, None, arg);
        };
        let theirs = ENGINE_AUTHORIZER.get_or_init(|| EngineAuthorizer { ask, arg });
        if !ptr::fn_addr_eq(theirs.ask, ask) || theirs.arg != arg {
            return (real.set_authorizer)(db, Some(ask), arg);
        }
        (real.db_config)(db, CONFIG_DEFENSIVE, 1 as c_int, ptr::null_mut::<c_int>());
        (real.limit)(db, LIMIT_LENGTH, MAX_LENGTH);
        (real.set_authorizer)(db, Some(authorize), db.cast())
    }
}

unsafe extern "C" fn authorize(
    connection: *mut c_void,
    action: c_int,
    third: *const c_char,
    fourth: *const c_char,
    fifth: *const c_char,
    sixth: *const c_char,
) -> c_int {
    let Some(theirs) = ENGINE_AUTHORIZER.get() else {
        return DENY;
    };
    // SAFETY: SQLite passes texts or null.
    let text = |p: *const c_char| (!p.is_null()).then(|| unsafe { CStr::from_ptr(p) }.to_bytes());
    if is_denied(action, text(third), text(fourth), text(sixth)) {
        return DENY;
    }
    client_session::observe(
        connection.addr(),
        action,
        text(third),
        text(fourth),
        text(fifth),
    );
    // SAFETY: the engine's own function and argument, with SQLite's arguments.
    unsafe { (theirs.ask)(theirs.arg, action, third, fourth, fifth, sixth) }
}

/// Returns true if we deny the action. Otherwise the engine's authorizer decides.
pub(in crate::engine) fn is_denied(
    action: c_int,
    third: Option<&[u8]>,
    fourth: Option<&[u8]>,
    inside: Option<&[u8]>,
) -> bool {
    let is = |text: Option<&[u8]>, name: &str| {
        text.is_some_and(|text| text.eq_ignore_ascii_case(name.as_bytes()))
    };
    match action {
        ACTION_ATTACH => third.is_none(),
        ACTION_FUNCTION => is(fourth, TOKENIZER) || is(fourth, WRITER) && inside.is_some(),
        ACTION_PRAGMA => {
            let is_set = fourth.is_some() && READ_ONLY.iter().any(|name| is(third, name));
            is_set || is(third, FORBIDDEN)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pragma(name: &str, argument: Option<&str>) -> bool {
        let argument = argument.map(str::as_bytes);
        is_denied(ACTION_PRAGMA, Some(name.as_bytes()), argument, None)
    }

    #[test]
    fn attach_needs_literal_name() {
        assert!(is_denied(ACTION_ATTACH, None, None, None));
        assert!(!is_denied(ACTION_ATTACH, Some(b""), None, None));
        assert!(!is_denied(
            ACTION_ATTACH,
            Some(b"the engine denies it"),
            None,
            None
        ));
    }

    #[test]
    fn dangerous_pragmas_are_read_only() {
        assert!(pragma("hard_heap_limit", Some("1000")));
        assert!(pragma("Writable_Schema", Some("ON")));
        assert!(!pragma("writable_schema", None));
        assert!(pragma("delete_database", None));
        assert!(!pragma("user_version", Some("1")));
    }

    #[test]
    fn writing_function_in_view_is_denied() {
        assert!(is_denied(
            ACTION_FUNCTION,
            None,
            Some(b"OPTIMIZE"),
            Some(b"v")
        ));
        assert!(!is_denied(ACTION_FUNCTION, None, Some(b"optimize"), None));
        assert!(!is_denied(
            ACTION_FUNCTION,
            None,
            Some(b"count"),
            Some(b"v")
        ));
    }
}
