//! Commands that list, copy and drop the databases of the cluster.

use dqlite_client::Error;
use dqlite_client::blocking::Admin;
use dqlite_proto::Code;

use super::super::{Shell, confirm};
use super::cluster::ask;
use super::{Call, Flow, schema};
use crate::cli::databases::{explain_copy, if_exists, no_such_database};
use crate::cli::failure::{Failure, Result};
use crate::cli::terminal_text::escaped_line;

pub(super) fn list(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    if !call.words.is_empty() {
        return Err(call.usage());
    }
    let mut names = vec![shell.session.config().database.clone()];
    match ask(shell, Admin::databases) {
        Ok(databases) => names.extend(databases.into_iter().map(|database| database.name)),
        Err(error) if is_declined(&error) => {
            let reason = error.to_string();
            eprintln!("only the open database is known: {}", escaped_line(&reason));
        }
        Err(error) => return Err(error),
    }
    names.sort();
    names.dedup();
    schema::list(shell, &names)
}

/// Returns true if the leader is an upstream node, or the client lacks administration rights.
fn is_declined(error: &Failure) -> bool {
    let code = error.client_error.as_ref().and_then(Error::code);
    matches!(code, Some(Code::NOTFOUND | Code::AUTH))
}

pub(super) fn copy(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let (words, is_forced) = (call.without(&["force"]), call.has("force"));
    let [from, to] = words.as_slice() else {
        return Err(call.usage());
    };
    let copied = ask(shell, |admin| {
        admin.copy_database(from, to, if_exists(is_forced))
    });
    copied.map_err(|error| explain_copy(error, to))?;
    Ok(Flow::Continue)
}

pub(super) fn drop(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let (words, is_forced) = (call.without(&["force"]), call.has("force"));
    let [name] = words.as_slice() else {
        return Err(call.usage());
    };
    if *name == shell.session.config().database {
        let text = format!("the database {name} is open: .use another one first");
        return Err(Failure::failed(text));
    }
    let danger = format!(".drop deletes the database {name} with all its data");
    if !is_forced && !shell.session.options().is_interactive {
        let text = format!("{danger}; --force behind the command confirms that");
        return Err(Failure::unsafe_without_force(text));
    }
    if !is_forced && !confirm(&escaped_line(&danger))? {
        return Err(Failure::unsafe_without_force("not dropped"));
    }
    if !ask(shell, |admin| admin.drop_database(name))? {
        return Err(no_such_database(name));
    }
    Ok(Flow::Continue)
}
