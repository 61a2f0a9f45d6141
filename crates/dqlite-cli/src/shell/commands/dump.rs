//! `.dump`: the database as SQL.

use dqlite_client::Address;
use dqlite_client::proto::ValueRef;
use rusqlite::types::ValueRef as LocalValue;

use super::super::Shell;
use super::super::parameters::Parameters;
use super::super::session::{Session, Transaction};
use super::{Call, Flow, cluster, schema};
use crate::cli::failure::Result;
use crate::export::dump;
use crate::file::reader::{OnRow, Reader};

/// The database that go-dqlite's shell dumps.
const DEFAULT_DATABASE: &str = "db.bin";

pub(super) fn dump(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let is_address = |word: &String| word.contains([':', '@', '/']) && Address::parse(word).is_ok();
    match call.words.as_slice() {
        [address] if address.contains(':') && is_address(address) => {
            cluster::dump_files(shell, address, DEFAULT_DATABASE)?;
        }
        [address, database] if is_address(address) || shell.is_go_dqlite => {
            cluster::dump_files(shell, address, database)?;
        }
        _ => {
            // A dump keeps row ids and line breaks anyway.
            let patterns = call.without(&["data-only", "newlines", "nosys", "preserve-rowids"]);
            if patterns.iter().any(|word| word.starts_with("--")) {
                return Err(call.usage());
            }
            write(shell, &patterns, call.has("data-only"))?;
        }
    }
    Ok(Flow::Continue)
}

fn write(shell: &mut Shell, patterns: &[&str], has_only_rows: bool) -> Result<()> {
    schema::require_existing(shell)?;

    // All reads see the same state.
    let begins = shell.session.transaction() == Transaction::None;
    if begins {
        shell.session.query("BEGIN")?;
    }
    let has_pager = std::mem::take(&mut shell.output.has_pager);
    let mut writer = shell.output.start();
    let written = if has_only_rows {
        dump::write_only_rows(&mut shell.session, patterns, &mut writer)
    } else {
        dump::write(&mut shell.session, patterns, &mut writer)
    };
    let finished = writer.finish();
    shell.output.has_pager = has_pager;
    if begins {
        shell.session.query("ROLLBACK")?;
    }
    written?;
    finished?;
    shell.output.end_result()
}

impl Reader for Session {
    fn each_row(&mut self, sql: &str, on_row: OnRow<'_>) -> Result<()> {
        let done = self.run(sql, &Parameters::new(), &mut |row| {
            let values = (0..row.len()).map(|at| row.get_ref(at).map(stored));
            on_row(&values.collect::<Result<Vec<_>, _>>()?)
        });
        done.map(drop)
    }
}

/// A value as SQLite stores it.
const fn stored(value: ValueRef<'_>) -> LocalValue<'_> {
    match value {
        ValueRef::Null => LocalValue::Null,
        ValueRef::Integer(number) | ValueRef::UnixTime(number) => LocalValue::Integer(number),
        ValueRef::Boolean(number) => LocalValue::Integer(number.cast_signed()),
        ValueRef::Float(number) => LocalValue::Real(number),
        ValueRef::Text(text) | ValueRef::Iso8601(text) => LocalValue::Text(text),
        ValueRef::Blob(bytes) => LocalValue::Blob(bytes),
    }
}
