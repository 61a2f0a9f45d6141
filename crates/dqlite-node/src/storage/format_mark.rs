//! Keeps older versions away from a directory of format 2.
//!
//! An older node would take a root for a damaged snapshot, move the data aside, and join again. An
//! `info.yaml` that it cannot parse stops it before it touches a file. So the id in that file gets
//! a mark before the first root is written, and keeps the mark until the last root is removed.

use std::io::{self, ErrorKind};

use dqlite_log::{Directory, read_start, replace_file};

use super::info_yaml::StoredIdentity;

const FILE: &str = "info.yaml";
const MAX_FILE_BYTES: usize = 1 << 20;

pub(crate) fn set(directory: &dyn Directory) -> io::Result<()> {
    let Some((text, identity)) = read(directory)? else {
        // A recovery writes the identity last, and then with the mark.
        return Ok(());
    };
    let marked = identity.render_for_format_2();
    if text != marked {
        replace_file(directory, FILE, marked.as_bytes())?;
        tracing::info!(
            "the data is now in the page file (format 2); older versions open this directory only \
             after `dqlite convert`"
        );
    }
    Ok(())
}

pub(crate) fn clear(directory: &dyn Directory) -> io::Result<()> {
    match read(directory)? {
        Some((text, identity)) if text == identity.render_for_format_2() => {
            replace_file(directory, FILE, identity.render().as_bytes())
        }
        _ => Ok(()),
    }
}

fn read(directory: &dyn Directory) -> io::Result<Option<(String, StoredIdentity)>> {
    let text = match read_start(directory, FILE, MAX_FILE_BYTES) {
        Err(reason) if reason.kind() == ErrorKind::NotFound => return Ok(None),
        bytes => String::from_utf8_lossy(&bytes?).into_owned(),
    };
    let identity = StoredIdentity::parse(&text);
    let identity = identity.map_err(|reason| io::Error::other(format!("{FILE}: {reason}")))?;
    Ok(Some((text, identity)))
}
