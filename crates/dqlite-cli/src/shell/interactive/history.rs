//! The history of the interactive shell: a file that only its user can read.

use std::path::{Path, PathBuf};
use std::{env, fs};

use dqlite_client::internal::platform;

use super::SqlEditor;
use crate::system::HOME;

pub(super) const MAX_ENTRIES: usize = 10_000;
const MAX_FILE_BYTES: u64 = 64 << 20;

/// The file of the history; `None` if there is none.
pub(super) struct File(Option<PathBuf>);

impl File {
    /// Loads earlier inputs. Without a usable file, the history lasts as long as the shell.
    pub(super) fn open(editor: &mut SqlEditor) -> Self {
        let usable = path().filter(|path| is_loadable(path)).filter(|path| {
            let folder = path.parent().map(platform::create_private_directory);
            let file = platform::private_file()
                .append(true)
                .create(true)
                .open(path);
            folder.is_some_and(|made| made.is_ok()) && file.is_ok()
        });
        if let Some(path) = &usable {
            // A file of another program is no reason to refuse the shell.
            let _ = editor.load_history(path);
        }
        Self(usable)
    }

    /// Adds an input, unless it contains a key.
    pub(super) fn add(&self, editor: &mut SqlEditor, text: &str) {
        if has_secret(text) {
            return;
        }
        // The history is a convenience: a full disk does not end the shell.
        let is_new = editor.add_history_entry(text.trim_end()).unwrap_or(false);
        if let (Some(path), true) = (&self.0, is_new) {
            let _ = editor.append_history(path);
        }
    }
}

/// The editor reads the file whole, also when it appends. A pipe or a device might never end.
fn is_loadable(path: &Path) -> bool {
    match fs::metadata(path) {
        Ok(file) if file.len() > MAX_FILE_BYTES => {
            let (name, limit) = (path.display(), MAX_FILE_BYTES >> 20);
            eprintln!("the history {name} is not used: larger than the limit of {limit} MiB");
            false
        }
        Ok(file) => file.is_file(),
        Err(_) => true,
    }
}

/// `DQLITE_HISTORY`, or else `dqlite/history` in the folder for state.
fn path() -> Option<PathBuf> {
    if let Some(path) = env::var_os("DQLITE_HISTORY") {
        return Some(PathBuf::from(path)).filter(|path| !path.as_os_str().is_empty());
    }
    let folder = |name: &str| {
        env::var_os(name)
            .filter(|path| !path.is_empty())
            .map(PathBuf::from)
    };
    let state = folder("XDG_STATE_HOME").or_else(|| Some(folder(HOME)?.join(".local/state")));
    Some(state?.join("dqlite/history"))
}

fn has_secret(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let pragma = text.contains("pragma") && text.contains("key") && !text.contains("foreign_key");
    let url = text.contains("?secret=") || text.contains("&secret=");
    pragma || url || (text.contains("attach") && text.contains("key"))
}
