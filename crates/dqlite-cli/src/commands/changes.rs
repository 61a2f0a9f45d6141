//! `dqlite changes`.

use std::io::{self, BufWriter, Write};

use dqlite_client::Row;
use dqlite_client::changes::{ChangeSet, Cursor};
use serde_json::json;
use time::UtcDateTime;
use time::format_description::well_known::Rfc3339;

use crate::cli::databases::open_existing;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::Result;
use crate::cli::target::{ClusterArgs, Words};
use crate::format::{Record, json_object};

/// Print the changes of tracked tables, as a line of JSON for each transaction.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  dqlite changes localhost:9001 app --track orders --follow")]
pub(crate) struct Changes {
    /// The cluster and the database.
    #[arg(value_name = "[TARGET] [DATABASE]", num_args = 0..=2)]
    words: Vec<String>,
    /// Begin after the line with this cursor, instead of at the oldest retained change.
    #[arg(long, value_name = "CURSOR")]
    after: Option<Cursor>,
    /// Wait for further changes.
    #[arg(long, short)]
    follow: bool,
    /// Go on after a statement that has changed too many rows. The reader of the output must read
    /// each table in `altered` again.
    #[arg(long)]
    accept_altered: bool,
    /// First start tracking this table. It stays tracked.
    #[arg(long, value_name = "TABLE")]
    track: Vec<String>,
    /// Stop tracking this table, and print nothing.
    #[arg(long, value_name = "TABLE", conflicts_with_all = ["after", "follow", "track"])]
    untrack: Vec<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl Changes {
    pub(crate) fn run(&self) -> Result<ExitStatus> {
        let mut connection = open_existing(&self.cluster.config(Words::read(&self.words)?)?)?;
        for table in &self.track {
            connection.track_changes(table)?;
        }
        for table in &self.untrack {
            connection.untrack_changes(table)?;
        }
        if !self.untrack.is_empty() {
            return Ok(ExitStatus::Success);
        }
        let mut feed = connection.changes(self.after)?;
        drop(connection);
        if self.accept_altered {
            feed.accept_altered();
        }

        let mut out = BufWriter::new(io::stdout().lock());
        while let Some(set) = feed.next_stored()? {
            print(&set, &mut out)?;
        }
        if !self.follow {
            return Ok(ExitStatus::Success);
        }
        loop {
            print(&feed.recv()?, &mut out)?;
        }
    }
}

fn print(set: &ChangeSet, out: &mut impl Write) -> Result<()> {
    let (cursor, time) = (set.cursor, UtcDateTime::from(set.time).format(&Rfc3339)?);
    write!(out, r#"{{"cursor":"{cursor}","time":"{time}","changes":["#)?;
    for (at, change) in set.changes.iter().enumerate() {
        write!(
            out,
            r#"{}{{"table":{},"operation":"{}","old":{},"new":{}}}"#,
            if at == 0 { "" } else { "," },
            json!(*change.table),
            change.operation,
            object(change.old.as_ref()),
            object(change.new.as_ref()),
        )?;
    }
    writeln!(out, r#"],"altered":{}}}"#, json!(set.altered))?;
    Ok(out.flush()?)
}

fn object(row: Option<&Row>) -> String {
    row.map_or_else(|| "null".to_owned(), |row| json_object(&Record::of(row)))
}
