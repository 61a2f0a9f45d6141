//! Collects the rows that one statement changes in tracked tables.

use std::collections::{BTreeSet, HashMap};
use std::mem;
use std::ops::Range;
use std::sync::Arc;

use dqlite_client::changes::Operation;
use dqlite_client::internal::changes::format;
use dqlite_proto::sql::quote_identifier;
use dqlite_proto::{Failure, ValueRef};
use dqlite_store::rusqlite::types::ValueRef as Stored;
use dqlite_store::rusqlite::{self, Connection, params_from_iter};
use dqlite_store::{Preupdate, RowImage};

use super::budget::Allowance;
use super::tracking::{Key, Table, Tracking};
use crate::session::bind::{from_sqlite, to_sqlite};
use crate::session::failures::of_sqlite;

/// A statement that has outgrown its lists is encoded in parts of this size.
const PART_BYTES: usize = 1 << 20;

pub(super) struct Collector {
    tables: Vec<Arc<Table>>,
    allowance: Allowance,
    collected: Result<Collected, Failure>,
}

/// What a statement has changed.
pub(super) enum Collected {
    Rows(ChangedRows),
    /// The rows have exceeded the allowance, so only the names of their tables are known.
    Tables(BTreeSet<String>),
}

impl Default for Collected {
    fn default() -> Self {
        Self::Rows(ChangedRows::default())
    }
}

#[derive(Default)]
pub(super) struct ChangedRows {
    /// The earlier rows of a large statement, as the log has them. They are in no run.
    encoded: Vec<u8>,
    /// The tables of `encoded`.
    encoded_tables: BTreeSet<String>,
    runs: Vec<Run>,
    /// The old and new rows of all runs.
    images: Vec<Image>,
    bytes: Vec<u8>,
    /// The names of the table and its columns, for each run.
    name_bytes: usize,
}

/// Consecutive changes of one table.
struct Run {
    table: Arc<Table>,
    operations: Vec<Operation>,
    images: Range<usize>,
    bytes: Range<usize>,
}

struct Image {
    rowid: i64,
    bytes: Range<usize>,
    is_new: bool,
}

impl Collector {
    /// `None` if no table is tracked.
    pub(super) fn of(tracking: &Tracking) -> Option<Self> {
        if tracking.tables.is_empty() {
            return None;
        }
        Some(Self {
            tables: tracking.tables.values().flatten().cloned().collect(),
            allowance: Allowance::default(),
            collected: Ok(Collected::default()),
        })
    }

    /// Call this before each statement.
    pub(super) fn begin(&mut self, allowance: Allowance) {
        self.allowance = allowance;
    }

    pub(super) fn add(&mut self, change: &Preupdate<'_>) {
        let is_changed = |table: &&Arc<Table>| table.name.as_bytes() == change.table;
        let Some(table) = self.tables.iter().find(is_changed) else {
            return;
        };

        match &mut self.collected {
            Ok(Collected::Rows(rows)) => {
                // A hook cannot fail its statement, so a failure waits for the end of that.
                if let Err(failure) = rows.add(table, change) {
                    self.collected = Err(failure);
                } else if rows.exceed(self.allowance) {
                    self.collected = Ok(Collected::Tables(rows.table_names()));
                } else if rows.lists_are_full(self.allowance) {
                    rows.encoded_tables = rows.table_names();
                    rows.encode_runs();
                }
            }
            Ok(Collected::Tables(names)) if !names.contains(&table.name) => {
                names.insert(table.name.clone());
            }
            Ok(Collected::Tables(_)) | Err(_) => {}
        }
    }

    /// Returns the changes since the last call.
    pub(super) fn take(&mut self) -> Result<Collected, Failure> {
        mem::replace(&mut self.collected, Ok(Collected::default()))
    }
}

impl ChangedRows {
    pub(super) fn encode(mut self) -> Vec<u8> {
        self.encode_runs();
        self.encoded
    }

    /// Returns true if the lists still have all rows, as [`Self::are_kept`] needs.
    pub(super) const fn are_listed(&self) -> bool {
        self.encoded.is_empty()
    }

    pub(super) fn table_names(&self) -> BTreeSet<String> {
        let mut names: BTreeSet<_> = self.runs.iter().map(|run| &run.table.name).collect();
        names.extend(&self.encoded_tables);
        names.into_iter().cloned().collect()
    }

    /// Returns true if a failed statement has left its changes in the transaction, as with
    /// `OR FAIL`. SQLite keeps all or none, and does not say which. So this looks for one version
    /// of a row that the statement has added or removed.
    pub(super) fn are_kept(&self, sqlite: &Connection) -> Result<bool, Failure> {
        debug_assert!(self.are_listed());

        // A version that the statement has added and removed again has the balance 0, and proves
        // nothing. An update from 1 to 2 and back leaves the same table whether it is kept or not.
        let mut balances = HashMap::new();
        for run in &self.runs {
            for image in &self.images[run.images.clone()] {
                let version = (
                    &run.table.name,
                    image.rowid,
                    &self.bytes[image.bytes.clone()],
                );
                let (_, balance) = balances.entry(version).or_insert((&run.table, 0));
                *balance += if image.is_new { 1 } else { -1 };
            }
        }

        let witness = balances.into_iter().find(|(_, (_, balance))| *balance != 0);
        let Some(((_, rowid, row), (table, balance))) = witness else {
            return Ok(false);
        };

        let was_added = balance > 0;
        let is_there = exists(sqlite, table, rowid, row).map_err(of_sqlite)?;
        Ok(is_there == was_added)
    }

    const fn exceed(&self, allowance: Allowance) -> bool {
        // A trigger can begin a run with each row, and the log has the column names of each run.
        self.encoded.len() + self.bytes.len() + self.name_bytes > allowance.row_bytes
    }

    const fn lists_are_full(&self, allowance: Allowance) -> bool {
        let lists = self.runs.len() * size_of::<Run>() + self.images.len() * size_of::<Image>();
        let limit = if self.are_listed() {
            allowance.listed_bytes
        } else {
            PART_BYTES
        };
        self.bytes.len() + self.name_bytes + lists > limit
    }

    /// Encodes the runs and frees their lists, which are larger than narrow rows.
    fn encode_runs(&mut self) {
        self.images = Vec::new();
        self.name_bytes = 0;
        let bytes = mem::take(&mut self.bytes);

        for run in mem::take(&mut self.runs) {
            let (table, rows) = (&run.table, &bytes[run.bytes]);
            let data = &mut self.encoded;
            format::put_changes(data, (&table.name, &table.names), &run.operations, rows);
        }
    }

    fn add(&mut self, table: &Arc<Table>, change: &Preupdate<'_>) -> Result<(), Failure> {
        let (images, bytes) = (self.images.len(), self.bytes.len());
        for (image, is_new) in [(&change.old, false), (&change.new, true)] {
            if let Some(image) = image {
                self.add_image(table, image, is_new)?;
            }
        }

        // A change continues the last run if that run is of the same table.
        let last = self.runs.pop_if(|run| Arc::ptr_eq(&run.table, table));
        if last.is_none() {
            let columns: usize = table.names.names().iter().map(String::len).sum();
            self.name_bytes += table.name.len() + columns;
        }
        let mut run = last.unwrap_or_else(|| Run {
            table: Arc::clone(table),
            operations: Vec::new(),
            images: images..images,
            bytes: bytes..bytes,
        });

        run.operations.push(match (&change.old, &change.new) {
            (None, _) => Operation::Insert,
            (_, None) => Operation::Delete,
            _ => Operation::Update,
        });
        run.images.end = self.images.len();
        run.bytes.end = self.bytes.len();
        self.runs.push(run);
        Ok(())
    }

    fn add_image(&mut self, table: &Table, image: &RowImage, is_new: bool) -> Result<(), Failure> {
        // SQLite stores 2.0 in a REAL column as the integer 2, and the hook can show that integer.
        let start = self.bytes.len();
        let values = table.columns.iter().map(|column| {
            Ok(match image.get(column.number)? {
                #[expect(clippy::cast_precision_loss, reason = "as SQLite reads the column")]
                Stored::Integer(number) if column.has_real_affinity => {
                    ValueRef::Float(number as f64)
                }
                value => from_sqlite(value),
            })
        });
        format::put_row(&mut self.bytes, values).map_err(of_sqlite)?;
        self.images.push(Image {
            rowid: image.rowid,
            bytes: start..self.bytes.len(),
            is_new,
        });
        Ok(())
    }
}

/// Returns true if the table has exactly this version of a row.
fn exists(sqlite: &Connection, table: &Table, rowid: i64, row: &[u8]) -> rusqlite::Result<bool> {
    let image = format::row(&table.names, row).ok_or(rusqlite::Error::InvalidQuery)?;
    let key: Vec<_> = match &table.key {
        Key::Rowid(alias) => vec![(*alias, Some(Stored::Integer(rowid)))],
        Key::Columns(names) => (names.iter().map(String::as_str))
            .map(|name| (name, image.get_ref(name).ok().and_then(to_sqlite)))
            .collect(),
    };

    let columns = table.names.names().iter().map(|it| quote_identifier(it));
    let conditions = key.iter().map(|(it, _)| quote_identifier(it) + " IS ?");
    let mut query = sqlite.prepare(&format!(
        "SELECT {} FROM main.{} WHERE {}",
        columns.collect::<Vec<_>>().join(", "),
        quote_identifier(&table.name),
        conditions.collect::<Vec<_>>().join(" AND "),
    ))?;

    // SQL compares by collation and affinity, so 'a' may find 'A'. Only equal bytes count here.
    let key = key.iter().map(|(_, value)| value);
    let mut candidates = query.query(params_from_iter(key))?;
    while let Some(candidate) = candidates.next()? {
        let values = (0..table.columns.len()).map(|at| candidate.get_ref(at).map(from_sqlite));
        let mut encoded = Vec::new();
        format::put_row(&mut encoded, values)?;
        if encoded == row {
            return Ok(true);
        }
    }
    Ok(false)
}
