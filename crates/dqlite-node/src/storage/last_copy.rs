//! What a member does with its own files before a damaged leader's snapshot replaces them.
//!
//! The store looks in the log for the pages that the leader has lost. If nothing can prove whether
//! the member's pages are the right ones, the member keeps its database as an SQLite file.

use std::io;
use std::sync::Arc;

use dqlite_log::names::TEMPORARY_PREFIX;
use dqlite_log::{Directory, EntryKind, File};
use dqlite_store::{PAGE_BYTES, PageFile, State, summarize_entry};

use super::replay::{Replay, apply};

const PREFIX: &str = "last-copy-";
/// The maximum number of bytes of a database's name in a file name.
const MAX_NAME_BYTES: usize = 64;
const WRITE_BYTES: usize = 1 << 20;

/// See [`dqlite_store::Host::replay_log`]. The call changes no file of raft.
pub(crate) fn replay_log(
    directory: &dyn Directory,
    page_file: &Arc<PageFile>,
    visit: &mut dyn FnMut(&[u8], &State),
) -> io::Result<()> {
    let Replay { store, loaded, .. } = Replay::load(directory, page_file)?;
    for (name, state) in store.snapshot().databases() {
        visit(name, state);
    }

    for (_, entry) in loaded.entries_after_snapshot() {
        if entry.kind != EntryKind::Command {
            continue;
        }
        apply(&store, entry)?;

        if let Some(summary) = summarize_entry(&entry.data) {
            if let Some(state) = store.stored_state(&summary.database) {
                visit(&summary.database, &state);
            }
        } else {
            // A reference has no summary.
            for (name, state) in store.snapshot().databases() {
                visit(name, state);
            }
        }
    }
    Ok(())
}

/// The name of the file for a database, on a member whose log ends with this entry.
///
/// Each attempt to catch up gets the same name, so that attempts do not fill the disk. The checksum
/// tells names apart that differ only in the bytes which a file name cannot show.
pub(crate) fn file_name(database: &[u8], last_index: u64) -> String {
    let mut shown = String::new();
    for &byte in database.iter().take(MAX_NAME_BYTES) {
        let is_plain = byte.is_ascii_alphanumeric();
        shown.push(if is_plain { byte.into() } else { '_' });
    }

    let checksum = crc32fast::hash(database);
    format!("{PREFIX}{shown}-{checksum:08x}-{last_index}.db")
}

/// Writes a state durably as an SQLite file. A page that cannot be read gets zeros.
pub(crate) fn write(directory: &dyn Directory, name: &str, state: &State) -> io::Result<()> {
    let unfinished = format!("{TEMPORARY_PREFIX}{name}");
    let written = directory.create(&unfinished).and_then(|file| {
        write_pages(&*file, state)?;
        file.sync()
    });
    if let Err(reason) = written {
        // The first error is reported. Each start removes the file, too.
        let _ = directory.remove(&unfinished);
        return Err(reason);
    }

    directory.rename(&unfinished, name)?;
    directory.sync()
}

fn write_pages(file: &dyn File, state: &State) -> io::Result<()> {
    let (mut bytes, mut offset) = (Vec::new(), 0);
    for page in state.pages() {
        match page {
            Ok(page) => bytes.extend_from_slice(page.as_slice()),
            Err(_) => bytes.extend_from_slice(&[0; PAGE_BYTES]),
        }

        if bytes.len() >= WRITE_BYTES {
            file.write_at(&bytes, offset)?;
            offset += bytes.len() as u64;
            bytes.clear();
        }
    }
    file.write_at(&bytes, offset)
}
