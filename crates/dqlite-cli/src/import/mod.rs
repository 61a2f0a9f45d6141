//! Copies a file into a cluster, for `dqlite import` and `dqlite restore`.

mod batch;
mod compare;
pub(crate) mod copy;
pub(crate) mod pages;
pub(crate) mod text;

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dqlite_client::Config;
use dqlite_client::blocking::Connection;
use serde_json::json;

use self::copy::{ClusterCopy, Copied, CopyOptions, Existing, Method, Present};
use self::pages::{Image, PageCopy};
use self::text::loaded::LoadedTable;
use self::text::options::{FileFormat, TextOptions};
use self::text::rejected;
use self::text::target::TargetColumn;
use crate::backup::retention::name_part;
use crate::backup::{self, BackupOptions};
use crate::cli::failure::{Context as _, Failure, Result};
use crate::cli::progress::{Progress, Unit, counted};
use crate::cli::report::Report;
use crate::file::database::Database;
use crate::file::digest;
use crate::file::input::{Content, Input};
use crate::file::partial::{self, PartialDirectory};
use crate::file::schema::{self, Schema};
use crate::file::source::{Source, State};

/// The number of refused rows that get a message.
const NAMED_ROWS: usize = 5;

/// Copies a file of any kind into the configured database.
pub(crate) fn copy_file(
    config: &Config,
    input: &Input,
    text: &TextOptions,
    options: CopyOptions,
    progress: &mut Progress,
) -> Result<Report> {
    let (source, loaded) = open(config, input, text, progress)?;
    let rehearsed = match rehearse(&source.database) {
        // A copy of pages needs no function, collation or module.
        Err(error) if crate::file::integrity::lacks_definition(&error) => Ok(()),
        rehearsed => rehearsed,
    };
    let checked = rehearsed.and_then(|()| match options.existing {
        Existing::Replace => source.require_integrity(),
        Existing::Keep | Existing::Refuse => Ok(()),
    });
    checked.map_err(|error| unchanged(error, input))?;
    let file = CheckedFile {
        config,
        input,
        source: &source,
        loaded: loaded.as_ref(),
        options,
    };
    let copied = file.copy(progress)?;
    for (line, reason) in copied.refused.iter().take(NAMED_ROWS) {
        progress.note(&format!("left out: {input}:{line}: {reason}"));
    }
    let skipped = loaded.as_ref().map_or(0, |loaded| loaded.skipped) + copied.refused.len() as u64;
    if let (Some(path), Some(loaded)) = (&text.rejects, &loaded)
        && skipped > 0
    {
        rejected::write(path, &source.database, loaded, &copied.refused)?;
    }
    Ok(report_copy(input, config, &copied, skipped))
}

/// A checked file and its destination.
struct CheckedFile<'a> {
    config: &'a Config,
    input: &'a Input,
    source: &'a Source,
    loaded: Option<&'a LoadedTable>,
    options: CopyOptions,
}

impl CheckedFile<'_> {
    /// Copies pages if the file becomes the whole database and the cluster takes them, else rows.
    fn copy(&self, progress: &mut Progress) -> Result<Copied> {
        let (config, options) = (self.config, self.options);
        let present = Present::read(config, Some(&self.source.id), options.patience)?;
        if options.existing == Existing::Refuse {
            present.refuse_content(&config.database)?;
        }
        let (is_whole, loses_data) = match present {
            Present::Nothing => (true, false),
            Present::Objects(_) if options.existing == Existing::Replace => (true, true),
            Present::Objects(_) | Present::UnfinishedCopy => (false, false),
        };
        let image = is_whole
            .then(|| self.image(progress))
            .transpose()?
            .flatten();
        if loses_data {
            save_existing(config, options.patience, progress)?;
        }
        if let Some(image) = &image {
            let pages = PageCopy {
                config,
                image,
                options,
            };
            if let Some(copied) = pages.run(progress)? {
                return Ok(copied);
            }
        }
        drop(image);
        self.copy_rows(progress)
    }

    /// The pages of the file, if they can be used.
    fn image(&self, progress: &mut Progress) -> Result<Option<Image<'_>>> {
        match &self.source.state {
            State::Sound if !Image::is_supported(&self.source.database) => {
                progress.note("copying rows: this SQLite was built without sqlite_dbpage");
                Ok(None)
            }
            State::Sound => Image::of(&self.source.database, PartialDirectory::temporary, progress)
                .map(Some)
                .map_err(|error| unchanged(error, self.input)),
            State::BadIndex(finding) => {
                let finding = &finding.message;
                progress.note(&format!("copying rows to rebuild the indexes: {finding}"));
                Ok(None)
            }
            State::FromText => Ok(None),
        }
    }

    fn copy_rows(&self, progress: &mut Progress) -> Result<Copied> {
        rehearse(&self.source.database).map_err(|error| unchanged(error, self.input))?;
        let schema = Schema::read(&mut &self.source.database, None)?;
        let complete = schema.require_all_rows();
        complete.map_err(|error| unchanged(error, self.input))?;
        partial::say_at_signals(". What was copied is kept; the same command continues");
        let copy = ClusterCopy {
            config: self.config,
            source: &self.source.database,
            id: &self.source.id,
            schema: &schema,
            appended: self.loaded.and_then(|loaded| loaded.appended.as_ref()),
            options: self.options,
        };
        copy.run(progress)
    }
}

fn unchanged(error: Failure, input: &Input) -> Failure {
    error.context(input).followed_by("Nothing was changed")
}

/// Opens a file of any kind as a database.
fn open(
    config: &Config,
    input: &Input,
    options: &TextOptions,
    progress: &mut Progress,
) -> Result<(Source, Option<LoadedTable>)> {
    let format = match input.content() {
        Content::Other => options.format_of(input)?,
        Content::Sqlite | Content::Lz4 => FileFormat::Sqlite,
    };
    // JSON lines of an empty table are empty.
    if format == FileFormat::Sqlite || input.bytes == 0 && format != FileFormat::Jsonl {
        return Ok((Source::open(input, progress)?, None));
    }
    progress.begin("reading", Unit::Bytes, input.bytes);
    let mut id = format!("{} {options:?}", digest::of_file(&input.path, progress)?);
    let columns_of = |table: &str| {
        let mut connection = Connection::open(config)?;
        if copy::is_unfinished(&mut connection, &id)? {
            // An earlier run creates this table.
            return Ok(Vec::new());
        }
        TargetColumn::all(&mut connection, table)
    };
    let (database, loaded) = text::load(input, format, options, columns_of, progress)?;
    if loaded
        .as_ref()
        .is_some_and(|loaded| loaded.appended.is_some())
    {
        id.push_str(" appended");
    }
    Ok((Source::loaded(database, id), loaded))
}

/// Finds what a node would refuse, such as an unknown collation, before anything is changed.
fn rehearse(mut source: &Database) -> Result<()> {
    let empty = Database::temporary()?;
    empty.execute("BEGIN")?;
    for [_, name, sql] in schema::objects(&mut source, None)? {
        empty
            .execute(&sql)
            .context(format_args!("cannot create {name}"))?;
    }
    Ok(())
}

/// Saves the content of a database that will be replaced.
fn save_existing(config: &Config, patience: Duration, progress: &mut Progress) -> Result<()> {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let name = name_part(&config.database);
    // Several names can have the same part, and a database can be restored twice in a second.
    let path_of = |number| PathBuf::from(format!("{name}-before-restore-{number}.db"));
    let path = (now.as_secs()..u64::MAX)
        .map(path_of)
        .find(|path| !path.exists());
    let options = BackupOptions::of_leader(patience);
    let saved = backup::run(config, &path.unwrap_or_default(), &options, progress);
    let saved = saved.context("the present content cannot be saved")?;
    progress.note(&format!(
        "the present content is saved in {}",
        saved.path.display()
    ));
    Ok(())
}

fn report_copy(input: &Input, config: &Config, copied: &Copied, skipped: u64) -> Report {
    let rows = copied.rows - copied.refused.len() as u64;
    let left_out = match skipped {
        0 => String::new(),
        rows => format!(", {} left out", counted(rows, "row")),
    };
    let seconds = input.opened.elapsed().as_secs_f64();
    let (method, proof) = match copied.method {
        Method::Pages => ("pages", ", compared with the file by checksum"),
        Method::Rows => ("rows", ", compared with the file"),
    };
    let compared = if copied.compared { proof } else { "" };
    let continued = if copied.continued { " (continued)" } else { "" };
    let count = counted(rows, "row");
    let tables = counted(copied.tables, "table");
    let place = format!("{tables} copied to {}", config.database);
    Report {
        text: format!(
            "{input}: {count} in {place}{left_out}{compared}, in {seconds:.1} s{continued}"
        ),
        json: json!({
            "file": input.name,
            "database": config.database,
            "method": method,
            "tables": copied.tables,
            "rows": rows,
            "skipped": skipped,
            "compared": copied.compared,
            "continued": copied.continued,
            "seconds": seconds,
        }),
    }
}
