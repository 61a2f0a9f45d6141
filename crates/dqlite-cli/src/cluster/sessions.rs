//! Asks all nodes of a cluster about their sessions. This works without a leader, too.

use std::io::{self, Write as _};
use std::thread;

use dqlite_client::Config;
use dqlite_client::admin::StatementInfo;
use dqlite_client::blocking::Admin;
use dqlite_client::internal::sum_statements;

use crate::cli::failure::{Failure, Result};
use crate::cli::terminal_text::escaped_line;

/// Returns the answers of all members. It warns of a member without an answer, unless none has one.
pub(crate) fn ask_all<T: Send>(
    config: &Config,
    ask: impl Fn(&Admin, &str) -> dqlite_client::Result<T> + Sync,
) -> Result<Vec<T>> {
    let members = Admin::new(config).member_addresses()?;
    let answers: Vec<_> = thread::scope(|scope| {
        let ask = &ask;
        let spawn = |address| scope.spawn(move || ask(&Admin::new(config), address));
        let threads: Vec<_> = members.iter().map(String::as_str).map(spawn).collect();
        threads
            .into_iter()
            .map(|it| it.join().expect("no request panics"))
            .collect()
    });
    if answers.iter().all(Result::is_err) {
        return Ok(answers.into_iter().collect::<Result<_, _>>()?);
    }
    for (address, error) in members.iter().zip(&answers) {
        if let Err(error) = error {
            let warning = format!("warning: {address} is left out: {error}");
            writeln!(io::stderr(), "{}", escaped_line(&warning))?;
        }
    }
    Ok(answers.into_iter().flatten().collect())
}

/// Adds the totals of all nodes. Those with the most time come first.
pub(crate) fn statements(config: &Config) -> Result<Vec<StatementInfo>> {
    let answers = ask_all(config, Admin::statements_from)?;
    Ok(sum_statements(answers.concat()))
}

/// Ends a session or its statement, on whichever node has the session.
pub(crate) fn end(config: &Config, id: u64, kills: bool) -> Result<bool> {
    let answers = ask_all(config, |admin, address| {
        admin.end_session(address, id, kills)
    })?;
    match answers.into_iter().flatten().next() {
        Some(is_done) => Ok(is_done),
        None => Err(Failure::failed(format!(
            "no node that has answered has a session {id}; see `dqlite sessions`"
        ))),
    }
}
