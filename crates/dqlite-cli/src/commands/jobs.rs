//! `dqlite jobs` and `dqlite leases`.

use std::io::{self, Write as _};

use dqlite_client::Row;
use dqlite_client::blocking::Connection;

use crate::cli::databases::open_existing;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::report::print_table;
use crate::cli::target::{ClusterArgs, Words};
use crate::cli::terminal_text::{escaped, escaped_line};
use crate::coordination::{self, Filter};
use crate::format::{Record, json_object, value};

/// Show the job queues of a database, and change their jobs.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, after_help = EXAMPLES)]
pub(crate) struct Jobs {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    queues: Listing,
}

const EXAMPLES: &str = "\
Examples:
  dqlite jobs localhost:9001/app
  dqlite jobs list localhost:9001/app --queue mail --state dead
  dqlite jobs retry localhost:9001/app 42";

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List jobs, the newest first.
    List(List),
    /// List the schedules, and their next runs.
    Schedules(Listing),
    /// Show one job, with its payload, error and result.
    Show(Show),
    /// Give a dead letter new attempts.
    Retry(OneJob),
    /// Make a waiting or running job a dead letter. Its worker learns of it.
    Cancel(OneJob),
    /// Keep workers from claiming the jobs of a queue. Running jobs go on.
    Pause(OneQueue),
    /// End the pause of a queue.
    Resume(OneQueue),
}

/// Show the holder of each lease of a database.
#[derive(Debug, clap::Args)]
pub(crate) struct Leases {
    #[command(flatten)]
    listing: Listing,
}

#[derive(Debug, clap::Args)]
struct Listing {
    /// The cluster and the database.
    #[arg(value_name = "[TARGET] [DATABASE]", num_args = 0..=2)]
    words: Vec<String>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, clap::Args)]
struct List {
    /// Only the jobs of this queue.
    #[arg(long)]
    queue: Option<String>,
    /// Only the jobs in this state.
    #[arg(long, value_parser = ["waiting", "running", "done", "dead"])]
    state: Option<String>,
    /// At most this many jobs.
    #[arg(long, default_value_t = 100)]
    limit: u32,
    #[command(flatten)]
    listing: Listing,
}

#[derive(Debug, clap::Args)]
struct Show {
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    job: OneJob,
}

#[derive(Debug, clap::Args)]
struct OneJob {
    /// The cluster, the database, and the id of the job.
    #[arg(value_name = "[TARGET] [DATABASE] ID", num_args = 1..=3, required = true)]
    words: Vec<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, clap::Args)]
struct OneQueue {
    /// The cluster, the database, and the name of the queue.
    #[arg(value_name = "[TARGET] [DATABASE] QUEUE", num_args = 1..=3, required = true)]
    words: Vec<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl Jobs {
    pub(crate) fn run(&self) -> Result<ExitStatus> {
        let report = match &self.command {
            None => return self.queues.print(coordination::queues),
            Some(Command::Schedules(listing)) => return listing.print(coordination::schedules),
            Some(Command::List(list)) => {
                let filter = Filter {
                    queue: list.queue.as_deref(),
                    state: list.state.as_deref(),
                    limit: list.limit,
                };
                return list.listing.print(|db| coordination::jobs(db, &filter));
            }
            Some(Command::Show(show)) => {
                let job = show.job.run(coordination::job)?;
                if show.json {
                    json_object(&Record::of(&job))
                } else {
                    fields(&job)?
                }
            }
            Some(Command::Retry(job)) => job.run(coordination::retry)?,
            Some(Command::Cancel(job)) => job.run(coordination::cancel)?,
            Some(Command::Pause(queue)) => queue.run(coordination::pause)?,
            Some(Command::Resume(queue)) => queue.run(coordination::resume)?,
        };
        writeln!(io::stdout(), "{report}")?;
        Ok(ExitStatus::Success)
    }
}

impl Leases {
    pub(crate) fn run(&self) -> Result<ExitStatus> {
        self.listing.print(coordination::leases)
    }
}

impl Listing {
    fn print(&self, read: impl Fn(&mut Connection) -> Result<Vec<Row>>) -> Result<ExitStatus> {
        let rows = read(&mut open(&self.cluster, &self.words)?)?;
        if self.json {
            let objects: Vec<_> = rows
                .iter()
                .map(|row| json_object(&Record::of(row)))
                .collect();
            writeln!(io::stdout(), "[{}]", objects.join(",\n"))?;
        } else if let Some(first) = rows.first() {
            let header: Vec<_> = first.columns().iter().map(String::as_str).collect();
            print_table(
                &header,
                &rows.iter().map(cells).collect::<Result<Vec<_>>>()?,
            )?;
        } else {
            writeln!(io::stdout(), "none")?;
        }
        Ok(ExitStatus::Success)
    }
}

impl OneJob {
    fn run<T>(&self, work: fn(&mut Connection, i64) -> Result<T>) -> Result<T> {
        let (id, words) = self.words.split_last().expect("a required argument");
        let wrong = |_| Failure::usage("the last argument is the id of a job, a number");
        let id = id.parse().map_err(wrong)?;
        work(&mut open(&self.cluster, words)?, id)
    }
}

impl OneQueue {
    fn run(&self, work: fn(&mut Connection, &str) -> Result<String>) -> Result<String> {
        let (queue, words) = self.words.split_last().expect("a required argument");
        let report = work(&mut open(&self.cluster, words)?, queue)?;
        Ok(escaped_line(&report).into_owned())
    }
}

fn open(cluster: &ClusterArgs, words: &[String]) -> Result<Connection> {
    open_existing(&cluster.config(Words::read(words)?)?)
}

fn cells(row: &Row) -> Result<Vec<String>> {
    let cell = |column| Ok(value::text(row.get_ref(column)?).unwrap_or_default());
    (0..row.len()).map(cell).collect()
}

/// A line for each column that has a value.
fn fields(row: &Row) -> Result<String> {
    let fields = row.columns().iter().zip(cells(row)?);
    let fields = fields.filter(|(_, text)| !text.is_empty());
    let line = |(name, text): (_, String)| {
        format!(
            "{name:<11} {}",
            escaped(text.trim_end()).replace('\n', "\n            ")
        )
    };
    Ok(fields.map(line).collect::<Vec<_>>().join("\n"))
}
