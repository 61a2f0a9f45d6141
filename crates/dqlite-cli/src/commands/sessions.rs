//! `dqlite sessions`, `dqlite statements`, `dqlite cancel` and `dqlite kill`.

use std::collections::HashSet;
use std::io::{self, Write as _};
use std::time::Duration;

use dqlite_client::admin::{SessionInfo, StatementInfo};
use dqlite_client::blocking::Admin;
use dqlite_health::{describe_progress, describe_session, describe_statement};
use serde_json::Value;

use super::cluster::Target;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::report::{print_json, print_table};
use crate::cli::target::ClusterArgs;
use crate::cluster::sessions::{self, ask_all};

/// The number of characters of a statement that a table shows; JSON has more.
const SHOWN_CHARS: usize = 80;

/// List the client sessions of all nodes, and who holds or waits for a write lock.
#[derive(Debug, clap::Args)]
pub(crate) struct Sessions {
    #[command(flatten)]
    target: Target,
}

/// Show calls, time, rows and waits for each statement since the nodes have started.
#[derive(Debug, clap::Args)]
pub(crate) struct Statements {
    #[command(flatten)]
    target: Target,
    /// Show this many statements, those with the most time first.
    #[arg(long, default_value_t = 50)]
    limit: usize,
}

#[derive(Debug, clap::Args)]
#[command(allow_missing_positional = true)]
pub(crate) struct OneSession {
    /// Any node of the cluster: HOST:PORT, a URL, or the data directory of a node.
    #[arg(value_name = "TARGET")]
    node: Option<String>,
    /// The id that `dqlite sessions` shows.
    id: u64,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl Sessions {
    pub(crate) fn run(&self) -> Result<ExitStatus> {
        let sessions = ask_all(&self.target.config()?, Admin::sessions_from)?.concat();
        if self.target.json {
            print_json(&sessions.iter().map(describe_session).collect::<Value>())?;
        } else {
            let header = "id node peer credential application database state for transaction lock \
                          progress statement";
            let awaited: HashSet<u64> = sessions.iter().filter_map(|it| it.waits_for).collect();
            let row = |it: &SessionInfo| session_row(it, awaited.contains(&it.id));
            let rows: Vec<_> = sessions.iter().map(row).collect();
            print_table(&header.split(' ').collect::<Vec<_>>(), &rows)?;
        }
        Ok(ExitStatus::Success)
    }
}

impl Statements {
    pub(crate) fn run(&self) -> Result<ExitStatus> {
        let mut statements = sessions::statements(&self.target.config()?)?;
        statements.truncate(self.limit);
        if self.target.json {
            print_json(&statements.iter().map(describe_statement).collect::<Value>())?;
        } else {
            let header = [
                "database",
                "calls",
                "errors",
                "rows",
                "time",
                "mean",
                "lock wait",
                "conflicts",
                "early locks",
                "statement",
            ];
            print_table(
                &header,
                &statements.iter().map(statement_row).collect::<Vec<_>>(),
            )?;
        }
        Ok(ExitStatus::Success)
    }
}

impl OneSession {
    pub(crate) fn cancel(&self) -> Result<ExitStatus> {
        let id = self.id;
        if !sessions::end(&self.cluster.config_of(self.node.as_deref())?, id, false)? {
            let text = format!("session {id} runs no statement; `dqlite kill` ends the session");
            return Err(Failure::failed(text));
        }
        writeln!(
            io::stdout(),
            "the statement of session {id} is being cancelled"
        )?;
        Ok(ExitStatus::Success)
    }

    pub(crate) fn kill(&self) -> Result<ExitStatus> {
        let id = self.id;
        if !sessions::end(&self.cluster.config_of(self.node.as_deref())?, id, true)? {
            let text = format!(
                "session {id} is killed, but its commit or its function is still running; \
                 `dqlite sessions` shows when it has ended"
            );
            return Err(Failure::failed(text));
        }
        writeln!(io::stdout(), "session {id} has ended")?;
        Ok(ExitStatus::Success)
    }
}

fn session_row(it: &SessionInfo, is_awaited: bool) -> Vec<String> {
    let lock = match it.waits_for {
        _ if it.holds_lock => Some("holds".to_owned()),
        None if is_awaited => Some("holds rows".to_owned()),
        Some(0) => Some("waits".to_owned()),
        holder => holder.map(|id| format!("waits for {id}")),
    };
    let cells = [
        Some(it.id.to_string()),
        Some(it.node.clone()),
        Some(it.peer.clone()),
        it.credential.clone(),
        it.application.clone(),
        Some(it.database.clone()),
        Some(it.state.clone()),
        Some(time(it.state_age)),
        it.transaction_age.map(time),
        lock,
        describe_progress(it),
        it.statement.as_deref().map(shortened),
    ];
    cells
        .map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
        .into()
}

fn statement_row(it: &StatementInfo) -> Vec<String> {
    let mean = it.time.as_nanos() / u128::from(it.calls.max(1));
    let times = [it.time, Duration::from_nanos_u128(mean), it.lock_wait].map(time);
    let counts = [it.calls, it.errors, it.rows].map(|count| count.to_string());
    [
        &[it.database.clone()][..],
        &counts,
        &times,
        &[it.conflicts, it.early_locks].map(|count| count.to_string()),
        &[shortened(&it.statement)],
    ]
    .concat()
}

fn time(time: Duration) -> String {
    format!("{time:.1?}")
}

fn shortened(statement: &str) -> String {
    match statement.char_indices().nth(SHOWN_CHARS) {
        Some((end, _)) => format!("{}...", &statement[..end]),
        None => statement.to_owned(),
    }
}
