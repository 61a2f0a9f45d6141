//! Checks once, after loading, that the engine calls our functions and not those of the libraries.
//!
//! The check reads the addresses to which the loader has bound the engine's imports and compares
//! them with the exports of this program. That is exact and needs no test node.

use std::sync::OnceLock;

use libdqlite_sys::{Library, is_of_this_program};

/// The names that the executable exports in front of the engine's libraries.
pub const HOOKED: &[&str] = &[
    "sqlite3_column_decltype",
    "malloc",
    "calloc",
    "realloc",
    "free",
    "aligned_alloc",
    "sqlite3_prepare_v2",
    "sqlite3_close",
    "sqlite3_close_v2",
    "sqlite3_vfs_register",
    "sqlite3_set_authorizer",
    "sqlite3_stmt_readonly",
    "sqlite3_bind_parameter_count",
    "sqlite3_column_count",
    "sqlite3_step",
    "sqlite3_exec",
    "sqlite3_file_control",
    "sqlite3_malloc64",
    "sqlite3_wal_checkpoint_v2",
    "syscall",
    "sysconf",
    "uv_now",
    "uv_write",
    "uv_fs_open",
    "uv_fs_write",
];

/// The hooks without which a node refuses to serve, because nothing else prevents a crash by
/// ordinary queries.
const REQUIRED: &[&str] = &[
    "sqlite3_column_decltype",
    "malloc",
    "calloc",
    "realloc",
    "free",
    "sqlite3_vfs_register",
    "sqlite3_set_authorizer",
];

static ACTIVE: OnceLock<Vec<&'static str>> = OnceLock::new();

/// A hook is not active, so ordinary queries could crash the node.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InactiveHook {
    /// The engine does not call this function through the dynamic linker.
    #[error("the engine makes no visible call of {0}: its build binds such calls inside itself")]
    NotCalled(&'static str),
    /// Another program's function takes precedence.
    #[error(
        "the engine's calls of {0} do not reach this program: started with LD_PRELOAD, or by a \
         program that is not the executable `dqlite`"
    )]
    NotOurs(&'static str),
    /// There is no original function behind ours.
    #[error("the engine's own {0} cannot be found behind the one of this program")]
    NotBehind(&'static str),
}

/// Checks for each name that the engine's calls reach the export of this program. Returns the
/// optional hooks that are missing.
///
/// Old engines call fewer functions. A rule of the guard may replace a missing hook.
pub fn verify(library: &Library) -> Result<Vec<InactiveHook>, InactiveHook> {
    let mut active = Vec::new();
    let mut missing = Vec::new();
    for name in HOOKED {
        let verdict = check_binding(
            name,
            library.bound_to(name),
            library.resolve(name),
            is_of_this_program,
        );
        match verdict {
            Ok(()) => active.push(*name),
            Err(inactive) if REQUIRED.contains(name) => return Err(inactive),
            Err(inactive) => missing.push(inactive),
        }
    }
    ACTIVE.get_or_init(|| active);
    Ok(missing)
}

/// Returns true if the engine of this process calls our function of that name.
pub fn is_active(name: &str) -> bool {
    ACTIVE.get().is_some_and(|active| active.contains(&name))
}

fn check_binding(
    name: &'static str,
    bound: Option<usize>,
    behind: Option<usize>,
    ours: impl Fn(usize) -> bool,
) -> Result<(), InactiveHook> {
    let bound = bound.ok_or(InactiveHook::NotCalled(name))?;
    if !ours(bound) {
        return Err(InactiveHook::NotOurs(name));
    }
    match behind {
        Some(behind) if behind != bound && !ours(behind) => Ok(()),
        _ => Err(InactiveHook::NotBehind(name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: usize = 1;
    const ORIGINAL: usize = 2;

    #[test]
    fn hook_needs_our_export_and_original() {
        let check_binding =
            |bound, behind| check_binding("f", bound, behind, |address| address == OURS);
        assert_eq!(check_binding(Some(OURS), Some(ORIGINAL)), Ok(()));
        assert_eq!(
            check_binding(None, Some(ORIGINAL)),
            Err(InactiveHook::NotCalled("f"))
        );
        assert_eq!(
            check_binding(Some(ORIGINAL), Some(ORIGINAL)),
            Err(InactiveHook::NotOurs("f"))
        );
        assert_eq!(
            check_binding(Some(OURS), Some(OURS)),
            Err(InactiveHook::NotBehind("f"))
        );
        assert_eq!(
            check_binding(Some(OURS), None),
            Err(InactiveHook::NotBehind("f"))
        );
    }
}
