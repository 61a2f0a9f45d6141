//! Asks before a command destroys something.

use std::io::{self, IsTerminal as _};

use super::failure::{Context as _, Result};
use super::terminal_text::escaped_line;

/// Returns whether the user answers with `expected`; `None` if there is no terminal to ask on.
pub(crate) fn is_confirmed_by_typing(question: &str, expected: &str) -> Result<Option<bool>> {
    if !io::stdin().is_terminal() {
        return Ok(None);
    }
    eprint!("{}: ", escaped_line(question));
    let mut line = String::new();
    let read = io::stdin().read_line(&mut line);
    read.context("read the answer")?;
    Ok(Some(!line.is_empty() && line.trim() == expected.trim()))
}
