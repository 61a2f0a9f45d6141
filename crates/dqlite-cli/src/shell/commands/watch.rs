//! The command `.watch`: a live query, or a statement at an interval.

use std::time::{Duration, Instant};

use dqlite_client::internal::duration::{self, BareNumber};

use super::super::Shell;
use super::{Call, Flow};
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::Result;
use crate::format::Record;

/// Waits are this long, so that Ctrl-C ends them at once.
const WAIT_STEP: Duration = Duration::from_millis(50);

pub(super) fn watch(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let (first, rest) = (call.rest.split_once(char::is_whitespace)).ok_or_else(|| call.usage())?;
    let ended = match duration::parse(first, BareNumber::Seconds) {
        Ok(pause) => repeat(shell, rest, pause),
        // A number such as -1 is a wrong interval, and not the start of a query.
        Err(_) if first.parse::<f64>().is_ok() => Err(call.usage()),
        Err(_) => show_changes(shell, call.rest),
    };

    match ended {
        Err(error) if error.status != ExitStatus::Interrupted => Err(error),
        _ => Ok(Flow::Continue),
    }
}

fn show_changes(shell: &mut Shell, query: &str) -> Result<()> {
    let Shell {
        session,
        settings,
        output,
        ..
    } = shell;
    session.watch(query, &settings.parameters, |rows| {
        let (mut writer, mut format) = (output.start(), settings.style(None).start());
        for row in rows {
            format.row(&Record::of(row), &mut writer)?;
        }
        format.end(&mut writer)?;
        writer.finish()?;
        output.end_result()
    })
}

fn repeat(shell: &mut Shell, statement: &str, pause: Duration) -> Result<()> {
    loop {
        shell.run_sql(statement)?;
        let interrupt = shell.session.interrupt().clone();
        let _running = interrupt.start();
        let until = Instant::now() + pause;
        while Instant::now() < until && !interrupt.was_pressed() {
            std::thread::sleep(WAIT_STEP.min(pause));
        }
        if interrupt.was_pressed() {
            return Ok(());
        }
    }
}
