//! `dqlite databases`, `dqlite copy` and `dqlite drop`.

use std::io::{self, Write as _};

use dqlite_client::Config;
use dqlite_client::blocking::Admin;
use serde_json::{Value, json};

use crate::cli::confirmation::is_confirmed_by_typing;
use crate::cli::databases::{explain_copy, if_exists, no_such_database};
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::size;
use crate::cli::report::{print_json, print_table};
use crate::cli::target::{ClusterArgs, Words};
use crate::cli::terminal_text::escaped_line;
use crate::commands::cluster::Target;

/// List the databases of a cluster, with their sizes.
#[derive(Debug, clap::Args)]
pub(crate) struct Databases {
    #[command(flatten)]
    target: Target,
    /// Ask this node instead of the leader. It answers without a leader, too, but may lag.
    #[arg(long, value_name = "HOST:PORT")]
    from: Option<String>,
}

/// Copy a database within its cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  dqlite copy localhost:9001 app trial")]
pub(crate) struct CopyDatabase {
    /// The cluster, the database and the name of its copy.
    #[arg(value_names = ["[TARGET] DATABASE", "COPY"], num_args = 2..=3, required = true)]
    words: Vec<String>,
    /// Replace a database that has the name of the copy. Its content is lost.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Delete a database with all its data.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  dqlite drop localhost:9001 trial --force")]
pub(crate) struct DropDatabase {
    /// The cluster and the database. The name is never taken from a profile or the environment.
    #[arg(value_name = "[TARGET] DATABASE", num_args = 1..=2, required = true)]
    words: Vec<String>,
    /// Do not ask for confirmation.
    #[arg(long, alias = "yes")]
    force: bool,
    /// Succeed if there is no such database.
    #[arg(long)]
    if_exists: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl Databases {
    pub(crate) fn run(&self) -> Result<ExitStatus> {
        let mut admin = Admin::new(&self.target.config()?);
        let databases = match &self.from {
            Some(address) => admin.databases_from(address)?,
            None => admin.databases()?,
        };
        let databases = databases.into_iter();
        if self.target.json {
            let objects = databases.map(|one| json!({ "name": one.name, "bytes": one.bytes }));
            print_json(&objects.collect::<Value>())?;
        } else {
            let rows = databases.map(|one| vec![one.name, size(one.bytes)]);
            print_table(&["name", "size"], &rows.collect::<Vec<_>>())?;
        }
        Ok(ExitStatus::Success)
    }
}

impl CopyDatabase {
    pub(crate) fn run(&self) -> Result<ExitStatus> {
        let Some((copy, words)) = self.words.split_last() else {
            return Err(Failure::usage("name the copy"));
        };
        let config = config_of_named_database(&self.cluster, words)?;
        let name = &config.database;
        let copied = Admin::new(&config).copy_database(name, copy, if_exists(self.force));
        copied.map_err(|error| explain_copy(error.into(), copy))?;
        report(&format!("{name} is copied to {copy}"))
    }
}

impl DropDatabase {
    pub(crate) fn run(&self) -> Result<ExitStatus> {
        let config = config_of_named_database(&self.cluster, &self.words)?;
        let (mut admin, name) = (Admin::new(&config), &config.database);
        if (self.force || confirm_drop(&mut admin, name)?) && admin.drop_database(name)? {
            return report(&format!("{name} is dropped"));
        }
        if self.if_exists {
            return report(&format!("there is no database {name}"));
        }
        Err(no_such_database(name))
    }
}

/// Returns false if there is no such database, and fails if the user does not confirm.
fn confirm_drop(admin: &mut Admin, name: &str) -> Result<bool> {
    let databases = admin.databases()?;
    let Some(database) = databases.iter().find(|database| database.name == name) else {
        return Ok(false);
    };
    let danger = format!("the database {name} has {}", size(database.bytes));
    let question = format!("{danger}. Only a backup brings it back. Type its name to drop it");
    match is_confirmed_by_typing(&question, name)? {
        Some(true) => Ok(true),
        Some(false) => Err(Failure::unsafe_without_force("not dropped")),
        None => Err(Failure::unsafe_without_force(format!(
            "{danger}: --force drops it"
        ))),
    }
}

/// Refuses a database that comes from a default, a profile or the environment.
fn config_of_named_database(cluster: &ClusterArgs, words: &[String]) -> Result<Config> {
    let words = Words::read(words)?;
    let config = cluster.config(words)?;
    if words.names(&config.database) {
        return Ok(config);
    }
    Err(Failure::usage(
        "name the database behind the cluster, as in h1:9001 app",
    ))
}

fn report(text: &str) -> Result<ExitStatus> {
    writeln!(io::stdout(), "{}", escaped_line(text))?;
    Ok(ExitStatus::Success)
}
