//! `dqlite shell`: runs SQL and dot commands.
//!
//! ```text
//! arguments ─► sources (text, file, stdin) ─► split ─┬─► statement ─► session ─► format ─► output
//!              interactive (a terminal) ─────────────┴─► dot command
//! ```
//!
//! Results go to stdout, and everything else to stderr.

mod arguments;
mod call;
mod commands;
mod error_place;
mod interactive;
mod interrupt;
mod output;
mod parameters;
mod progress;
mod safety;
mod session;
mod settings;
mod source;
mod split;

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};
use std::path::Path;
use std::time::Duration;

use clap::ArgMatches;
use dqlite_client::proto::sql::{self, StatementKind};

pub(crate) use arguments::ShellArgs;

use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::target::ClusterArgs;
use crate::cli::terminal_text::escaped;
use crate::format::{Mode, Record};
use commands::Flow;
use interrupt::Interrupt;
use output::Output;
use session::{Done, Session, SessionOptions, Transaction};
use settings::Settings;
use source::{Piece, Source};
use split::Kind;

/// `.read` may be nested this deep.
const MAX_NESTED_FILES: u32 = 16;

/// The state of a shell.
struct Shell {
    session: Session,
    settings: Settings,
    output: Output,
    /// The options of the command line, for `.connect` and other commands.
    cluster: ClusterArgs,
    /// The target without its options.
    target: Option<String>,
    /// Refuses dangerous statements, or asks in an interactive shell.
    is_safe: bool,
    /// The command line has the form of go-dqlite's shell, whose commands overwrite files.
    is_go_dqlite: bool,
    nested_files: u32,
    /// The status of the first error after which a script went on.
    failed: Option<ExitStatus>,
}

/// Runs the command.
pub(crate) fn run(args: &ShellArgs, matches: &ArgMatches) -> Result<ExitStatus> {
    let (given, mode) = (args.given()?, args.format()?);
    let mut sources = args.sources(given, matches)?;
    let is_interactive = sources.is_empty() && io::stdin().is_terminal();
    if sources.is_empty() && !is_interactive {
        sources.push(Source::open(Path::new("-"))?);
    }
    let mut shell = Shell::new(args, given, mode, is_interactive)?;
    if is_interactive {
        if !args.no_config {
            interactive::configure(&mut shell, args)?;
        }
        return interactive::run(&mut shell, args.color);
    }
    for source in &mut sources {
        if let Flow::Quit = shell.run_source(source)? {
            break;
        }
    }
    shell.finish()
}

impl Shell {
    fn new(
        args: &ShellArgs,
        given: arguments::Given<'_>,
        mode: Option<Mode>,
        is_interactive: bool,
    ) -> Result<Self> {
        let config = args.cluster.config(given.words)?;
        let output = Output::new();
        let default = match output.terminal() {
            _ if args.go_dqlite => Mode::Tabular,
            Some(_) => Mode::Table,
            None => Mode::Tsv,
        };
        let mode = mode.unwrap_or(default);
        let mut settings = Settings::new(mode, is_interactive && !args.quiet);
        settings.headers = args.headers;
        settings.null.clone_from(&args.null);
        settings.keeps_going = args.keep_going;
        for (name, value) in &args.param {
            settings.parameters.set(name, value);
        }
        let options = SessionOptions {
            is_interactive,
            is_read_only: args.read_only,
            is_quiet: args.quiet,
        };
        let interrupt = Interrupt::install(is_interactive)?;
        Ok(Self {
            session: Session::new(config, interrupt, options)?,
            settings,
            output,
            cluster: args.cluster.clone(),
            target: given.words.target.map(str::to_owned),
            is_safe: args.safe || is_interactive,
            is_go_dqlite: args.go_dqlite,
            nested_files: 0,
            failed: None,
        })
    }

    /// Runs all pieces of an input. An error ends it, unless the shell keeps going.
    fn run_source(&mut self, source: &mut Source) -> Result<Flow> {
        while let Some(piece) = source.next()? {
            let error = match self.run_piece(&piece) {
                Ok(Flow::Continue) => continue,
                Ok(Flow::Quit) => return Ok(Flow::Quit),
                Err(error) => error,
            };
            let status = error.status;
            // Nothing is wrong with the statement if there is no server.
            let error = match status {
                ExitStatus::Unreachable | ExitStatus::ClosedPipe => error,
                _ => Failure::new(status, describe(&error, source, &piece)),
            };
            let ends = matches!(
                status,
                ExitStatus::ClosedPipe | ExitStatus::Interrupted | ExitStatus::Unreachable
            );
            if ends || !self.settings.keeps_going {
                return Err(error);
            }
            eprintln!("dqlite: {}", escaped(&error.message));
            self.failed.get_or_insert(status);
        }
        Ok(Flow::Continue)
    }

    /// Ends a script. An open transaction is rolled back when the connection ends.
    fn finish(mut self) -> Result<ExitStatus> {
        self.output.close_file()?;
        if self.session.transaction() == Transaction::Open {
            let text = "the input ended in an open transaction, which was rolled back";
            return Err(Failure::failed(text));
        }
        Ok(self.failed.unwrap_or(ExitStatus::Success))
    }

    fn run_piece(&mut self, piece: &Piece) -> Result<Flow> {
        if self.settings.has_echo {
            self.write(&piece.text)?;
        }
        match piece.kind {
            Kind::Statement => self.run_sql(&piece.text).map(|()| Flow::Continue),
            Kind::Command => commands::run(self, &piece.text),
        }
    }

    /// Runs a statement of the user and prints its result.
    fn run_sql(&mut self, sql: &str) -> Result<()> {
        self.check_danger(sql)?;
        let kind = sql::statements(sql).next().map(|statement| statement.kind);
        let has_plan = |kind: StatementKind| kind == StatementKind::Select || kind.counts_rows();
        if self.settings.has_plans && kind.is_some_and(has_plan) {
            let plan = commands::plan(self, sql)?;
            self.write(&plan)?;
        }
        let mut writer = self.output.start();
        let terminal = match &writer {
            output::Writer::Screen(_) => Some(output::terminal_size()),
            _ => None,
        };
        let mut format = self.settings.style(terminal).start();
        let parameters = &self.settings.parameters;
        let result = self.session.run(sql, parameters, &mut |row| {
            Ok(format.row(&Record::of(row), &mut writer)?)
        });
        let result = match result {
            // A statement without rows has no result to end.
            Ok(done) if done.rows.is_none() => Ok(done),
            Ok(done) => format.end(&mut writer).map(|()| done).map_err(Into::into),
            Err(error) => Err(error),
        };
        let is_left = writer.is_pager()
            && result
                .as_ref()
                .is_err_and(|error| error.status == ExitStatus::ClosedPipe);
        // After an error, the rows that arrived before it are shown.
        let shown = writer.finish();
        self.output.end_result()?;
        if is_left {
            return Ok(());
        }
        let done = result?;
        shown?;
        self.print_summary(done);
        Ok(())
    }

    /// Refuses dangerous statements, or asks the user.
    fn check_danger(&self, text: &str) -> Result<()> {
        let Some(statement) = sql::statements(text).next().filter(|_| self.is_safe) else {
            return Ok(());
        };
        let Some(danger) = safety::danger(&statement) else {
            return Ok(());
        };
        if self.session.options().is_interactive && confirm(danger)? {
            return Ok(());
        }
        let reason = if self.session.options().is_interactive {
            "not run"
        } else {
            "refused, because of --safe"
        };
        Err(Failure::unsafe_without_force(format!("{reason}: {danger}")))
    }

    fn print_summary(&mut self, done: Done) {
        let plural = |number: u64| if number == 1 { "" } else { "s" };
        let mut parts = Vec::new();
        if self.settings.has_counts {
            let rows = done.rows.map(|rows| format!("{rows} row{}", plural(rows)));
            let changed = done.changed;
            parts.extend(rows);
            parts.extend(changed.map(|rows| format!("{rows} row{} changed", plural(rows))));
        }
        if self.settings.has_timer {
            parts.push(self.time(done.elapsed));
        }
        if !parts.is_empty() {
            eprintln!("({})", parts.join(", "));
        }
    }

    /// The time of a statement, and the parts of the server and the network.
    fn time(&mut self, elapsed: Duration) -> String {
        let milliseconds = |time: Duration| time.as_secs_f64() * 1000.0;
        let all = milliseconds(elapsed);
        let Some(network) = self.session.round_trip().map(|time| time.min(elapsed)) else {
            return format!("{all:.1} ms");
        };
        let server = milliseconds(elapsed.saturating_sub(network));
        let network = milliseconds(network);
        format!("{all:.1} ms: server {server:.1}, network {network:.1}")
    }

    /// Prints the text of a dot command.
    fn print(&mut self, text: &str) -> Result<()> {
        self.write(text)?;
        self.output.end_result()
    }

    /// Prints lines that belong to the next result.
    fn write(&mut self, text: &str) -> Result<()> {
        let mut writer = self.output.start();
        writer.write_all(text.as_bytes())?;
        if !text.ends_with('\n') && !text.is_empty() {
            writer.write_all(b"\n")?;
        }
        Ok(writer.finish()?)
    }
}

/// Adds the place of an error to its text.
fn describe(error: &Failure, source: &Source, piece: &Piece) -> String {
    let reason = error_place::reason(error);
    let position = error_place::position(&reason, &piece.text, piece.position);
    let excerpt = error_place::excerpt(&reason, &piece.text);
    let advice = error_place::advice(&piece.text).unwrap_or_default();
    format!("{}: {reason}{excerpt}{advice}", source.place(position))
}

/// Asks a question on the terminal.
fn confirm(danger: &str) -> Result<bool> {
    eprint!("{danger}. Run it? [y/N] ");
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}
