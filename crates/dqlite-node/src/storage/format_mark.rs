//! Keeps upstream away from a directory that it cannot read.
//!
//! An upstream node would take a root or an entry with differences for damage. An `info.yaml` that
//! it cannot parse stops it before it touches a file. So that file gets a mark before the first
//! such thing is written, and keeps the mark until the last one is removed.

use std::io::{self, ErrorKind};

use dqlite_log::{Directory, read_start, replace_file};

use super::info_yaml::{DIFFERENCES_MARK, FORMAT_2_MARK, StoredIdentity};

const FILE: &str = "info.yaml";
const MAX_FILE_BYTES: usize = 1 << 20;

/// What a directory may have. It can have both marks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    /// Roots of the page file: format 2.
    PageFile,
    /// Entries with differences: format 3.
    Differences,
}

impl Mark {
    const fn text(self) -> &'static str {
        match self {
            Self::PageFile => FORMAT_2_MARK,
            Self::Differences => DIFFERENCES_MARK,
        }
    }
}

/// Returns true if the directory has not had the mark before.
pub(crate) fn set(directory: &dyn Directory, mark: Mark) -> io::Result<bool> {
    change(directory, mark, true)
}

pub(crate) fn clear(directory: &dyn Directory, mark: Mark) -> io::Result<()> {
    change(directory, mark, false).map(drop)
}

pub(crate) fn is_set(directory: &dyn Directory, mark: Mark) -> io::Result<bool> {
    Ok(read(directory)?.is_some_and(|text| text.contains(mark.text())))
}

/// The content of the file with the marks that `is_wanted` chooses.
pub(crate) fn render(identity: &StoredIdentity, is_wanted: impl Fn(Mark) -> bool) -> String {
    let mut text = if is_wanted(Mark::PageFile) {
        identity.render_for_format_2()
    } else {
        identity.render()
    };
    if is_wanted(Mark::Differences) {
        text.insert_str(0, DIFFERENCES_MARK);
    }
    text
}

/// Returns true if the file has changed.
fn change(directory: &dyn Directory, mark: Mark, is_set: bool) -> io::Result<bool> {
    // A recovery writes the identity last, and then with its marks.
    let Some(text) = read(directory)? else {
        return Ok(false);
    };
    if text.contains(mark.text()) == is_set {
        return Ok(false);
    }

    // A conversion leaves the file of go-dqlite as it was before the mark.
    let changed = match (mark, is_set) {
        (_, false) => text.replacen(mark.text(), "", 1),
        (Mark::Differences, true) => format!("{DIFFERENCES_MARK}{text}"),
        (Mark::PageFile, true) => {
            let identity = StoredIdentity::parse(&text)
                .map_err(|reason| io::Error::other(format!("{FILE}: {reason}")))?;
            render(&identity, |it| it == mark || text.contains(it.text()))
        }
    };
    replace_file(directory, FILE, changed.as_bytes())?;
    Ok(true)
}

fn read(directory: &dyn Directory) -> io::Result<Option<String>> {
    match read_start(directory, FILE, MAX_FILE_BYTES) {
        Err(reason) if reason.kind() == ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(String::from_utf8_lossy(&bytes?).into_owned())),
    }
}
