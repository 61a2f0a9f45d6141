//! Recognizes the files of `pg_dump`. They have PostgreSQL's own SQL and types.

use std::path::Path;

use encoding_rs::UTF_8;

use crate::cli::failure::{Failure, Result};
use crate::file::input::Input;

/// The beginning of the custom format, and of the table of contents of the other archives.
const MAGIC: &[u8] = b"PGDMP";
const CONTENTS: &str = "toc.dat";
const TAR_HEADER_BYTES: usize = 512;
/// The first line of the plain format, also of `pg_dumpall`. Some tools remove the comments.
const FIRST_LINES: [&str; 3] = [
    "-- PostgreSQL database dump",
    "-- PostgreSQL database cluster dump",
    "SET statement_timeout = 0;",
];

/// Refuses the plain, the custom and the tar format.
pub(super) fn refuse_dump(input: &Input) -> Result<()> {
    let start = &input.start;
    let member = start.get(TAR_HEADER_BYTES..).unwrap_or_default();
    let is_tar = start.starts_with(CONTENTS.as_bytes()) && member.starts_with(MAGIC);
    // A version follows, where a CSV file would go on with a name.
    let is_custom = start.starts_with(MAGIC) && start.get(MAGIC.len()) == Some(&1);

    let (text, ..) = UTF_8.decode(start);
    let first = text.lines().find(|line| !matches!(*line, "" | "--"));
    let is_plain = first.is_some_and(|line| FIRST_LINES.contains(&line));

    if is_plain || is_custom || is_tar {
        return Err(refusal(&input.name));
    }
    Ok(())
}

/// Refuses the directory format.
pub(crate) fn refuse_directory(path: &Path) -> Result<()> {
    if path.join(CONTENTS).is_file() {
        return Err(refusal(path));
    }
    Ok(())
}

fn refusal(path: &Path) -> Failure {
    Failure::damaged(format!(
        "{}: this is a dump of PostgreSQL, which only PostgreSQL can load. Nothing was imported. \
         Copy a Django project from its running database with manage.py dqlite_copy. Otherwise \
         create the tables, and import a file for each, from psql's \\copy TABLE TO 'TABLE.csv' \
         CSV HEADER",
        path.display()
    ))
}
