//! Copies a file into a cluster, for `dqlite import` and `dqlite restore`.

mod batch;
mod compare;
pub(crate) mod copy;
mod identity;
mod node_dump;
pub(crate) mod pages;
pub(crate) mod postgresql;
mod report;
mod rows_file;
pub(crate) mod text;

use dqlite_client::Config;
use dqlite_client::blocking::Connection;

use self::copy::earlier::Earlier;
use self::copy::{ClusterCopy, Copied, CopyOptions, Existing, Present};
use self::identity::Identity;
use self::node_dump::NodeDump;
use self::pages::{Image, PageCopy};
use self::rows_file::{Prepared, RowsFile};
use self::text::limits::MAX_COLUMNS;
use self::text::loaded::{Appended, LoadedTable};
use self::text::options::{FileFormat, TextOptions};
use self::text::rejected;
use self::text::sql_dump::Loaded;
use crate::cli::failure::{Context as _, Failure, Result};
use crate::cli::progress::{Progress, Unit};
use crate::cli::report::Report;
use crate::cli::retry::patiently;
use crate::file::database::Database;
use crate::file::digest;
use crate::file::input::{Content, Input};
use crate::file::integrity::lacks_definition;
use crate::file::partial;
use crate::file::reader::Reader as _;
use crate::file::schema::{self, Schema};
use crate::file::source::{Source, State};
use crate::file::space;
use crate::format::quoted_text;

/// A smaller table of a text file goes in as rows, which take one transaction.
const MIN_UPLOADED_TABLE_BYTES: i64 = 4 << 20;
/// What an empty database may have been given, and an upload would replace.
const HAS_DEFAULT_HEADER: &str = "\
    SELECT user_version = 0 AND application_id = 0 AND auto_vacuum = 0 AND encoding = 'UTF-8' \
    FROM pragma_user_version, pragma_application_id, pragma_auto_vacuum, pragma_encoding";

/// Runs between the checks of a copy and its first write.
pub(crate) type BeforeWrite<'a> = &'a dyn Fn(&mut Progress) -> Result<()>;

/// Copies a file of any kind into the configured database.
pub(crate) fn copy_file(
    config: &Config,
    input: &Input,
    text: &TextOptions,
    options: CopyOptions,
    before_write: BeforeWrite<'_>,
    progress: &mut Progress,
) -> Result<Report> {
    let copy = |source: &Source, identity: &Identity, loaded, progress: &mut Progress| {
        let file = CheckedFile {
            config,
            input,
            source,
            identity,
            loaded,
            text,
            options,
            before_write,
        };
        file.import(progress)
    };

    postgresql::refuse_dump(input)?;
    let format = match input.content() {
        Content::Other => text.format_of(input)?,
        Content::Sqlite | Content::Lz4 => FileFormat::Sqlite,
    };
    // JSON lines of an empty table are empty.
    if format == FileFormat::Sqlite || input.bytes == 0 && format != FileFormat::Jsonl {
        let source = Source::open(input, progress)?;
        let identity = Identity::of_database(source.id.clone(), &objects_of(&source.database));
        return copy(&source, &identity, None, progress);
    }

    progress.begin("reading", Unit::Bytes, input.bytes);
    let digest = digest::of_file(&input.path, progress)?;
    if format == FileFormat::Sql {
        let (database, loaded) = text::load_dump(input, text, progress)?;
        if let Loaded::Lacks(lack) = &loaded {
            let dump = NodeDump {
                config,
                input,
                text,
                options,
                lack,
            };
            return run_on_node(&dump, before_write, progress);
        }
        let identity = Identity::of_dump(&digest, text, &objects_of(&database));
        return copy(&Source::loaded(database, digest), &identity, None, progress);
    }

    let file = RowsFile {
        config,
        input,
        format,
        text,
        options,
    };
    match file.prepare(&digest, progress)? {
        Prepared::Finished(report) => Ok(report),
        Prepared::Copy(prepared) => {
            let (database, loaded, identity) = *prepared;
            let source = Source::loaded(database, digest);
            copy(&source, &identity, Some(loaded), progress)
        }
    }
}

/// Returns true if a copy of this SQLite file was interrupted, and can continue.
pub(crate) fn is_unfinished(
    config: &Config,
    source: &Source,
    options: CopyOptions,
) -> Result<bool> {
    let identity = Identity::of_database(source.id.clone(), &objects_of(&source.database));
    let present = Earlier::present(config, &identity, options)?;
    Ok(matches!(present, Present::UnfinishedCopy))
}

/// The objects of a file. A schema that cannot be read fails later, in `rehearse`.
fn objects_of(mut database: &Database) -> Vec<[String; 3]> {
    schema::objects(&mut database, None).unwrap_or_default()
}

/// Imports a dump that this process cannot load.
fn run_on_node(
    dump: &NodeDump<'_>,
    before_write: BeforeWrite<'_>,
    progress: &mut Progress,
) -> Result<Report> {
    let (config, options) = (dump.config, dump.options);
    let present = Present::read(config, options.patience)?;
    if options.existing == Existing::Refuse {
        present.refuse_content(&config.database)?;
    }

    before_write(progress)?;
    let copied = dump.run(progress)?;
    Ok(report::of_copy(dump.input, config, &copied, 0))
}

/// A checked file and its destination.
struct CheckedFile<'a> {
    config: &'a Config,
    input: &'a Input,
    source: &'a Source,
    identity: &'a Identity,
    loaded: Option<LoadedTable>,
    text: &'a TextOptions,
    options: CopyOptions,
    before_write: BeforeWrite<'a>,
}

impl CheckedFile<'_> {
    /// Copies the file, and writes the rows that are left out.
    fn import(&self, progress: &mut Progress) -> Result<Report> {
        let (input, source) = (self.input, self.source);
        let rehearsed = match rehearse(&source.database) {
            // A copy of pages needs no function, collation or module.
            Err(error) if lacks_definition(&error) => Ok(()),
            rehearsed => rehearsed,
        };
        let checked = rehearsed.and_then(|()| match self.options.existing {
            Existing::Replace => source.require_integrity(),
            Existing::Keep | Existing::Refuse => Ok(()),
        });
        checked.map_err(|error| unchanged(error, input))?;

        let copied = self.copy(progress)?;
        let skipped = self.skipped(&copied.refused);
        let report = report::of_copy(input, self.config, &copied, skipped);
        let unescaped = self.loaded.as_ref().map_or(0, |loaded| loaded.unescaped);
        Ok(report::with_unescaped(report, unescaped))
    }

    /// The number of the rows that do not fit, and of those that the table has refused.
    fn skipped(&self, refused: &[(i64, String)]) -> u64 {
        let misfits = self.loaded.as_ref().map_or(0, |loaded| loaded.skipped);
        misfits + refused.len() as u64
    }

    /// Names the rows that are left out, and writes them to the file of `--rejects`.
    fn report_left_out(&self, refused: &[(i64, String)], progress: &mut Progress) -> Result<()> {
        report::name_refused(self.input, refused, progress);

        if let (Some(path), Some(loaded)) = (&self.text.rejects, &self.loaded)
            && self.skipped(refused) > 0
        {
            rejected::write(path, &self.source.database, loaded, refused)
                .context(path.display())?;
        }
        Ok(())
    }

    /// Copies pages if the file becomes the whole database and the cluster takes them, else rows.
    fn copy(&self, progress: &mut Progress) -> Result<Copied> {
        let (config, options) = (self.config, self.options);
        let present = Earlier::present(config, self.identity, options)?;
        if options.existing == Existing::Refuse {
            present.refuse_content(&config.database)?;
        }
        let is_whole = match present {
            Present::Nothing => true,
            Present::Objects(_) => options.existing == Existing::Replace,
            Present::UnfinishedCopy => false,
        };
        let image = is_whole
            .then(|| self.image(progress))
            .transpose()?
            .flatten();

        (self.before_write)(progress)?;
        if let Some(image) = &image {
            let pages = PageCopy {
                config,
                image,
                options,
                prefers_rows_to_failure: self.loaded.is_some(),
            };
            if let Some(copied) = pages.run(progress)? {
                return Ok(copied);
            }
        }
        drop(image);

        if is_whole {
            self.copy_auto_vacuum(progress)?;
        }
        self.copy_rows(progress)
    }

    /// Sets the `auto_vacuum` of the file. SQLite takes it only before the first table.
    fn copy_auto_vacuum(&self, progress: &mut Progress) -> Result<()> {
        let wanted = (&self.source.database).integer("PRAGMA auto_vacuum")?;
        if wanted == 0 {
            return Ok(());
        }

        let set = format!("PRAGMA auto_vacuum = {wanted}");
        let present: i64 = patiently(self.options.patience, || {
            let mut connection = Connection::open(self.config)?;
            connection.execute(&set, ())?;
            Ok(connection.query_scalar("PRAGMA auto_vacuum", ())?)
        })?;
        if present != wanted {
            progress.note(&format!(
                "auto_vacuum stays off until you run: {set}; VACUUM"
            ));
        }
        Ok(())
    }

    /// The pages of the file, if they can be used.
    fn image(&self, progress: &mut Progress) -> Result<Option<Image<'_>>> {
        let database = &self.source.database;
        match &self.source.state {
            State::FromText if self.is_uploadable_table()? => {
                Image::of(database, &space::temporary, progress).map(Some)
            }
            // sqlite3 dumps a virtual table as its shadow tables, which load without the module.
            // Only pages can carry them, because a copy of rows reads through the module.
            State::FromText if !rehearse(database).is_err_and(|it| lacks_definition(&it)) => {
                Ok(None)
            }
            State::Sound | State::FromText if !Image::is_supported(database) => {
                progress.note("copying rows: this SQLite was built without sqlite_dbpage");
                Ok(None)
            }
            State::Sound | State::FromText => Image::of(database, &space::temporary, progress)
                .map(Some)
                .map_err(|error| unchanged(error, self.input)),
            State::BadIndex(finding) => {
                let finding = &finding.message;
                progress.note(&format!("copying rows to rebuild the indexes: {finding}"));
                Ok(None)
            }
        }
    }

    /// Returns true if the pages of a loaded CSV or JSON file make of the empty database what its
    /// rows would.
    fn is_uploadable_table(&self) -> Result<bool> {
        let Some(loaded) = &self.loaded else {
            return Ok(false);
        };
        // For --rejects, the temporary database has a second table. And somebody may have dropped
        // the table for which the rows were staged.
        if self.text.rejects.is_some() || loaded.appended.is_some() {
            return Ok(false);
        }

        let mut database = &self.source.database;
        let bytes = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size";
        if database.integer(bytes)? < MIN_UPLOADED_TABLE_BYTES || !Image::is_supported(database) {
            return Ok(false);
        }

        patiently(self.options.patience, || {
            let mut connection = Connection::open(self.config)?;
            Ok(connection.query_scalar::<i64>(HAS_DEFAULT_HEADER, ())? == 1)
        })
    }

    fn copy_rows(&self, progress: &mut Progress) -> Result<Copied> {
        rehearse(&self.source.database).map_err(|error| unchanged(error, self.input))?;
        let mut source = &self.source.database;
        let mut schema = Schema::read(&mut source, None)?;
        let complete = schema.require_all_rows();
        complete.map_err(|error| unchanged(error, self.input))?;
        check_widths(&schema).map_err(|error| unchanged(error, self.input))?;

        // A schema leaves out the tables of this client.
        let appended = self.loaded.as_ref().and_then(|it| it.appended.as_ref());
        if let Some(Appended { staging, .. }) = appended {
            let name = quoted_text(staging);
            let sql = source.texts(&format!(
                "SELECT sql FROM sqlite_schema WHERE name = {name}"
            ))?;
            schema
                .tables
                .push(schema::table(&mut source, staging, sql.concat())?);
        }

        partial::say_at_signals(self.options.how_to_continue());
        let copy = ClusterCopy {
            config: self.config,
            source,
            identity: self.identity,
            schema: &schema,
            appended,
            options: self.options,
            on_left_out: &|refused, progress| self.report_left_out(refused, progress),
        };
        let copied = copy.run(progress);
        copied.map_err(|failure| report::with_rejects(failure, self.text))
    }
}

fn unchanged(error: Failure, input: &Input) -> Failure {
    error.context(input).followed_by("Nothing was changed")
}

/// A copy of rows reads the row id as a further column.
fn check_widths(schema: &Schema) -> Result<()> {
    for table in &schema.tables {
        if table.columns.len() > MAX_COLUMNS {
            return Err(Failure::damaged(format!(
                "the table {} has {} columns with its row id, more than the limit of \
                 {MAX_COLUMNS}. Leave out a column",
                table.name,
                table.columns.len()
            )));
        }
    }
    Ok(())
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
