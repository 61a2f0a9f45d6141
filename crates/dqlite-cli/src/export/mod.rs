//! Writes the rows of a table or query to a text file.

pub(crate) mod dump;
mod marks;
pub(crate) mod row_writer;
mod stored_text;

use std::io::{BufWriter, Write};
use std::iter;
use std::path::Path;
use std::time::Duration;

use dqlite_client::blocking::{Connection, Transaction};
use dqlite_client::internal::platform;
use dqlite_client::{Behavior, Config};
use dqlite_proto::{ValueRef, sql};

use self::marks::Marker;
use self::row_writer::{ExportFormat, Exported, RowWriter};
use crate::cli::databases::open_existing;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, Unit};
use crate::cli::retry::Patience;
use crate::column::declared;
use crate::file::output;
use crate::file::partial::{self, PartialDirectory};
use crate::file::schema::quoted;
use crate::format::Record;

const REPORTED_ROWS: u64 = 1024;

/// Rows to write.
pub(crate) struct Export<'a> {
    pub(crate) config: &'a Config,
    pub(crate) table: Option<&'a str>,
    /// The query, if no table is named.
    pub(crate) query: &'a str,
    pub(crate) format: ExportFormat,
    pub(crate) keeps_formulas: bool,
    pub(crate) overwrites: bool,
    pub(crate) patience: Duration,
}

impl Export<'_> {
    /// Writes a file, and begins again if the connection is lost without a write.
    pub(crate) fn to_file(&self, path: &Path, progress: &mut Progress) -> Result<Exported> {
        output::check(path, self.overwrites)?;
        let directory = PartialDirectory::beside(path)?;
        let unfinished = directory.path().join("rows");
        let mut patience = Patience::new(self.patience);
        let exported = loop {
            let mut file = BufWriter::new(platform::create_private_file(&unfinished)?);
            let error = match self.write(&mut file, progress) {
                Ok(exported) => break exported,
                Err(error) => error,
            };
            if error.client_error.is_none() {
                return Err(error.context(format_args!("cannot write {}", path.display())));
            }

            // The query may be a write. A second `DELETE ... RETURNING` would export no rows.
            if error.status == ExitStatus::OutcomeUnknown {
                return Err(error);
            }
            if !error.is_transient() || !patience.pause(&error.message, progress) {
                return Err(error);
            }
        };
        output::check(path, self.overwrites)?;
        partial::publish(&unfinished, path)?;
        Ok(exported)
    }

    /// Writes all rows.
    pub(crate) fn write(&self, out: &mut dyn Write, progress: &mut Progress) -> Result<Exported> {
        let written = self.write_rows(out, progress);
        if self.is_safe_to_repeat() {
            written.map_err(Failure::without_effect)
        } else {
            written
        }
    }

    /// The client takes each PRAGMA with an argument for a write, also `table_info(t)`. But no
    /// PRAGMA changes rows, and the export of a table only reads.
    fn is_safe_to_repeat(&self) -> bool {
        let is_pragma = |statement: sql::Statement<'_>| statement.pragma.is_some();
        self.table.is_some() || sql::statements(self.query).all(is_pragma)
    }

    /// A query such as `SELECT 1` reads no table, so its result is right for any database.
    fn is_constant(&self) -> bool {
        let reads = |token: sql::Token<'_>| {
            token.text.eq_ignore_ascii_case(b"from") || token.text.eq_ignore_ascii_case(b"pragma")
        };
        self.table.is_none() && !sql::Tokens::new(self.query.as_bytes()).any(reads)
    }

    fn write_rows(&self, out: &mut dyn Write, progress: &mut Progress) -> Result<Exported> {
        let mut connection = if self.is_constant() {
            Connection::open(self.config)?
        } else {
            open_existing(self.config)?
        };
        progress.begin("exporting", Unit::Rows, 0);
        let mut writer = RowWriter::new(self.format, self.keeps_formulas);
        let marker = match self.table {
            Some(table) => write_table(
                &mut connection,
                table,
                self.format,
                &mut writer,
                out,
                progress,
            )?,
            None => self.write_query(&mut connection, &mut writer, out, progress)?,
        };
        let exported = writer.end(out)?;
        progress.reach(exported.rows);

        if let Some(loss) = marker.loss() {
            self.refuse(&loss, progress)?;
        }
        exported.notes().for_each(|note| progress.note(&note));
        Ok(exported)
    }

    fn write_query(
        &self,
        connection: &mut Connection,
        writer: &mut RowWriter,
        out: &mut dyn Write,
        progress: &mut Progress,
    ) -> Result<Marker> {
        let columns = if self.is_constant() {
            Vec::new()
        } else {
            declared::columns_of_query(connection, self.query)?
        };

        let mut marker = Marker::new(columns, self.format);
        for row in connection.query_stream(self.query, ())? {
            let row = row?;
            let mut record = Record::of(&row);
            marker.mark(&mut record);
            writer.row(&record, out)?;
            report(writer, progress);
        }
        Ok(marker)
    }

    /// Fails because of a value that would not come back, unless the query has written: after
    /// `DELETE ... RETURNING`, the file has the only copy of the rows.
    fn refuse(&self, loss: &str, progress: &mut Progress) -> Result<()> {
        let text = format!("{loss}. It would not come back from CSV or TSV");
        if sql::statements(self.query).any(|statement| statement.may_write()) {
            progress.note(&text);
            return Ok(());
        }
        Err(Failure::failed(format!(
            "{text}. Export as JSON, with --format jsonl. For another program, select the column \
             in --query with CAST(column AS TEXT), or a blob with hex(column)"
        )))
    }
}

/// Upstream's protocol ends a text at a NUL, so columns that have one are also read as bytes.
fn write_table(
    connection: &mut Connection,
    table: &str,
    format: ExportFormat,
    writer: &mut RowWriter,
    out: &mut dyn Write,
    progress: &mut Progress,
) -> Result<Marker> {
    let mut transaction = connection.transaction_with(Behavior::Deferred)?;
    let columns = declared::columns(&mut transaction, table)?;
    let names: Vec<String> = columns.iter().map(|column| column.name.clone()).collect();
    let mut marker = Marker::new(columns, format);
    let table = quoted(table);
    let with_nul = columns_with_cut_texts(&mut transaction, &table, &names)?;
    let selected =
        iter::once("*".to_owned()).chain(with_nul.iter().map(|at| as_bytes(&names[*at])));
    let sql = format!(
        "SELECT {} FROM {table}",
        selected.collect::<Vec<_>>().join(", ")
    );
    let encoding: String = transaction.query_scalar(stored_text::ENCODING, ())?;

    writer.header(&names, out)?;
    for row in transaction.query_stream(&sql, ())? {
        let row = row?;
        let mut whole_texts = Vec::new();
        let mut values = Record::of(&row).values;
        for (at, whole) in with_nul.iter().zip(values.split_off(names.len())) {
            if let ValueRef::Blob(text) = whole {
                whole_texts.push((*at, stored_text::to_utf8(text, &encoding)));
            }
        }
        for (at, text) in &whole_texts {
            values[*at] = ValueRef::Text(text);
        }

        let mut record = Record {
            names: &names,
            values,
            marked: Vec::new(),
        };
        marker.mark(&mut record);
        writer.row(&record, out)?;
        report(writer, progress);
    }
    Ok(marker)
}

/// The places of the columns that have a NUL, unless the server sends whole texts.
fn columns_with_cut_texts(
    transaction: &mut Transaction<'_>,
    table: &str,
    names: &[String],
) -> Result<Vec<usize>> {
    // The search reads the whole table. Without a column, it reports the missing table.
    let sample: String = transaction.query_scalar("SELECT char(97, 0, 98)", ())?;
    if sample == "a\0b" && !names.is_empty() {
        return Ok(Vec::new());
    }

    let test = |name: &String| format!("max(instr({}, x'00')) > 0", as_bytes(name));
    let tests: Vec<String> = names.iter().map(test).chain(["1".to_owned()]).collect();
    let found = transaction.query_one(&format!("SELECT {} FROM {table}", tests.join(", ")), ())?;
    let has_nul = |at: &usize| matches!(found.get_ref(*at), Ok(ValueRef::Integer(1)));
    Ok((0..names.len()).filter(has_nul).collect())
}

fn as_bytes(column: &str) -> String {
    let name = quoted(column);
    format!("iif(typeof({name}) = 'text', CAST({name} AS BLOB), NULL)")
}

fn report(writer: &RowWriter, progress: &mut Progress) {
    if writer.rows().is_multiple_of(REPORTED_ROWS) {
        progress.reach(writer.rows());
    }
}
