//! Gives the rows of a statement to SQL over HTTP, which writes them as JSON.
//!
//! The rules are those of the wire protocol's messages, in `step`.

use std::time::Instant;

use dqlite_http::Stopped;
use dqlite_proto::Failure;
use dqlite_store::rusqlite::types::ValueRef;
use dqlite_store::rusqlite::{Row, Statement};

use super::step::Call;
use super::{Executor, Output};
use crate::channel::Cancellation;
use crate::session::bind::from_sqlite;
use crate::session::failures;
use crate::session::history::Digest;
use crate::session::rows::{columns_of, too_large};

impl Executor<'_> {
    /// Steps a bound statement. Returns the digest of its result if a second run needs it.
    ///
    /// The digest is that of the values. The JSON differs between a pipeline and a cursor.
    pub(super) fn write_json(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<Option<Digest>, Failure> {
        let (mut out, is_held) = match &mut call.output {
            Output::Json(out) => (Some(&mut **out), false),
            Output::HeldJson(out) => (Some(&mut **out), true),
            _ => (None, false),
        };
        let needs_digest = call.needs_digest || is_held || out.is_none();
        let mut digest = needs_digest.then(|| Digest::new(self.digest_key.get()));
        let max_bytes = if is_held {
            call.max_held_bytes.min(self.format.max_bytes)
        } else {
            self.format.max_bytes
        };

        // An earlier attempt of the same statement may have left rows.
        if let Some(out) = &mut out {
            out.discard_rows();
        }

        let mut count = 0;
        let mut rows = statement.raw_query();
        while let Some(row) = rows.next().map_err(failures::of_sqlite)? {
            // The columns are known after the first step, which notices a changed schema.
            if count == 0 {
                add_columns(row.as_ref(), out.as_deref_mut(), digest.as_mut())?;
            }
            count += 1;
            if let Some(digest) = &mut digest {
                values(row).for_each(|value| add_value(digest, value));
            }
            let Some(out) = &mut out else { continue };

            // A write of its own sends nothing before its commit.
            if out.has_full_part() && !is_held && !self.will_commit() {
                let started = Instant::now();
                let sent = out.send_rows();
                call.send_time += started.elapsed();
                sent.map_err(stopped)?;
            }
            out.add_row(values(row).map(from_sqlite)).map_err(stopped)?;
            if out.unsent_bytes() > max_bytes {
                return Err(too_large(max_bytes));
            }
        }
        drop(rows);

        if out.is_some() {
            self.counters.count_rows(count);
        }
        if count == 0 {
            add_columns(statement, out, digest.as_mut())?;
        }
        Ok(digest)
    }
}

fn add_columns(
    statement: &Statement<'_>,
    out: Option<&mut dqlite_http::Output>,
    digest: Option<&mut Digest>,
) -> Result<(), Failure> {
    let columns = columns_of(statement)?;
    let described = columns.iter().map(|it| (it.name(), it.decl_type()));

    if let Some(digest) = digest {
        digest.add(&columns.len().to_le_bytes());
        for (name, declared) in described.clone() {
            add_value(digest, name.into());
            add_value(digest, declared.into());
        }
    }
    match out {
        Some(out) => out.add_columns(described).map_err(stopped),
        None => Ok(()),
    }
}

fn values<'r>(row: &'r Row<'_>) -> impl Iterator<Item = ValueRef<'r>> {
    (0..row.as_ref().column_count()).map(|index| row.get_ref_unwrap(index))
}

/// The type and the length keep `'ab', 'c'` apart from `'a', 'bc'`.
fn add_value(digest: &mut Digest, value: ValueRef<'_>) {
    let (tag, word, bytes): (u8, u64, &[u8]) = match value {
        ValueRef::Null => (0, 0, &[]),
        ValueRef::Integer(number) => (1, number.cast_unsigned(), &[]),
        ValueRef::Real(number) => (2, number.to_bits(), &[]),
        ValueRef::Text(bytes) => (3, bytes.len() as u64, bytes),
        ValueRef::Blob(bytes) => (4, bytes.len() as u64, bytes),
    };
    digest.add(&[tag]);
    digest.add(&word.to_le_bytes());
    digest.add(bytes);
}

fn stopped(_: Stopped) -> Failure {
    failures::cancelled(Cancellation::ClientGone)
}
