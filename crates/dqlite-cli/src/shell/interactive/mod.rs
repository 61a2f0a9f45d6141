//! The shell on a terminal: prompt, history, and messages between statements.

mod completion;
mod helper;
mod history;

use std::time::Duration;

use clap::{ColorChoice, ValueEnum as _};
use rustyline::config::{Behavior, ColorMode};
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Editor};

use super::arguments::ShellArgs;
use super::commands::Flow;
use super::session::Transaction;
use super::source::Source;
use super::split::Kind;
use super::{Shell, error_place};
use crate::cli::config_file::ConfigFile;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::terminal_text::{escaped, escaped_line};
use crate::format::Mode;
use completion::Catalogue;
use helper::SqlHelper;

/// The time for finding a new leader before the prompt.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);

type SqlEditor = Editor<SqlHelper, FileHistory>;

/// Applies the configuration file. Options of the command line have priority.
pub(super) fn configure(shell: &mut Shell, args: &ShellArgs) -> Result<()> {
    let file = ConfigFile::read()?.shell;
    if let (None, Some(name)) = (args.format()?, &file.mode) {
        let mode = Mode::from_str(name, true);
        shell.settings.mode = mode.map_err(|_| {
            let text = format!(
                "config.toml: unknown mode {name:?}; modes: {}",
                Mode::names()
            );
            Failure::usage(text)
        })?;
    }
    let settings = &mut shell.settings;
    settings.headers = settings.headers.or(file.headers);
    settings.null = settings.null.take().or(file.null);
    settings.has_timer &= file.timer;
    shell.is_safe = args.safe || file.safe_updates;
    for text in &file.run {
        run_text(shell, text);
    }
    Ok(())
}

/// Reads and runs input until the user leaves.
pub(super) fn run(shell: &mut Shell, color: ColorChoice) -> Result<ExitStatus> {
    greet(shell);
    let mut editor = editor(color)?;
    let history = history::File::open(&mut editor);
    let (mut is_stale, mut wants_to_leave) = (true, false);
    loop {
        if shell.session.server().is_none() {
            // The prompt tells what came out of it, and the next statement tries again.
            let _ = shell.session.open_within(RECONNECT_TIMEOUT);
        }
        if is_stale && shell.session.transaction() == Transaction::None {
            if let (Some(helper), Some(_)) = (editor.helper_mut(), shell.session.server()) {
                helper.catalogue = Catalogue::load(&mut shell.session);
            }
            is_stale = false;
        }
        let text = match editor.readline(&prompt(shell)) {
            Ok(text) => text,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => {
                if shell.session.transaction() == Transaction::None || wants_to_leave {
                    return Ok(ExitStatus::Success);
                }
                eprintln!("a transaction is open: COMMIT it, or press Ctrl-D again to lose it");
                wants_to_leave = true;
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        wants_to_leave = false;
        if text.trim().is_empty() {
            continue;
        }
        history.add(&mut editor, &text);
        is_stale |= changes_schema(&text);
        if let Flow::Quit = run_text(shell, &text) {
            return Ok(ExitStatus::Success);
        }
    }
}

fn greet(shell: &mut Shell) {
    match shell.session.open() {
        Ok(()) if shell.session.options().is_quiet => {}
        Ok(()) => {
            let server = shell.session.server().unwrap_or_default();
            let database = &shell.session.config().database;
            let text = format!("Database {database} on {server}. .help lists the commands.");
            eprintln!("{}", escaped_line(&text));
        }
        Err(error) => print_error(&error, ""),
    }
}

fn editor(color: ColorChoice) -> Result<SqlEditor> {
    let has_color = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let color = match color {
        ColorChoice::Auto if has_color => ColorMode::Enabled,
        ColorChoice::Always => ColorMode::Forced,
        ColorChoice::Auto | ColorChoice::Never => ColorMode::Disabled,
    };
    let config = Config::builder()
        .behavior(Behavior::PreferTerm)
        .completion_type(CompletionType::List)
        .color_mode(color)
        .max_history_size(history::MAX_ENTRIES)?
        .history_ignore_space(true)
        .history_ignore_dups(true)?
        .build();
    let mut editor = Editor::with_config(config)?;
    editor.set_helper(Some(SqlHelper::default()));
    Ok(editor)
}

/// `database@server> `, with `*` while a transaction is open.
fn prompt(shell: &Shell) -> String {
    let config = shell.session.config();
    let server = match shell.session.server() {
        // The path of a socket says less than the address of its node.
        Some(path) if path.starts_with('/') => {
            let leader = config.leader();
            leader.map_or_else(|| path.to_owned(), |leader| leader.leads_as().to_owned())
        }
        Some(address) => address.to_owned(),
        None => "(no leader)".to_owned(),
    };
    let mark = match shell.session.transaction() {
        Transaction::Open => "*",
        Transaction::Aborted => "!",
        Transaction::None => "",
    };
    escaped_line(&format!("{}@{server}{mark}> ", config.database)).into_owned()
}

/// Runs everything in one input. The first error ends it.
fn run_text(shell: &mut Shell, text: &str) -> Flow {
    let mut source = Source::text("", text);
    loop {
        let piece = match source.next() {
            Ok(Some(piece)) => piece,
            Ok(None) => return Flow::Continue,
            Err(error) => {
                print_error(&error, "");
                return Flow::Continue;
            }
        };
        match shell.run_piece(&piece) {
            Ok(Flow::Continue) => {}
            Ok(Flow::Quit) => return Flow::Quit,
            Err(error) => {
                let statement = match piece.kind {
                    Kind::Statement => piece.text.as_str(),
                    Kind::Command => "",
                };
                print_error(&error, statement);
                return Flow::Continue;
            }
        }
    }
}

fn print_error(error: &Failure, statement: &str) {
    let reason = error_place::reason(error);
    let excerpt = error_place::excerpt(&reason, statement);
    eprintln!("{}", escaped(&format!("error: {reason}{excerpt}")));
}

/// Returns true if names for completion may have changed.
fn changes_schema(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let words = ["create", "drop", "alter", ".", "\\"];
    words.iter().any(|word| text.contains(word))
}
