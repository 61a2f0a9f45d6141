//! The line editor's knowledge of SQL: colors, and whether an input is complete.

use std::borrow::Cow;

use dqlite_client::proto::sql::{Token, TokenKind, Tokens};
use rustyline::completion::{Completer, FilenameCompleter, Pair};
use rustyline::highlight::{CmdKind, Highlighter};
use rustyline::hint::{Hint, Hinter};
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{Context, Helper};

use super::super::split::{self, Next, Open};
use super::completion::{Catalogue, Completion, complete};
use crate::format::keywords::is_keyword;

const KEYWORD: &str = "\x1b[1;34m";
const TEXT: &str = "\x1b[32m";
const NUMBER: &str = "\x1b[36m";
const COMMENT: &str = "\x1b[2m";
const PROMPT: &str = "\x1b[1m";
const RESET: &str = "\x1b[0m";

/// Completes, checks and colors the input.
#[derive(Default)]
pub(super) struct SqlHelper {
    pub(super) catalogue: Catalogue,
    files: FilenameCompleter,
}

impl Helper for SqlHelper {}

/// Shown at the beginning of a further line: what the statement waits for.
pub(super) struct OpenPart(&'static str);

impl Hint for OpenPart {
    fn display(&self) -> &str {
        self.0
    }

    fn completion(&self) -> Option<&str> {
        None
    }
}

impl Hinter for SqlHelper {
    type Hint = OpenPart;

    fn hint(&self, line: &str, at: usize, _: &Context<'_>) -> Option<OpenPart> {
        if at < line.len() || !line.ends_with('\n') {
            return None;
        }
        Some(OpenPart(match open(line)? {
            Open::Semicolon => return None,
            Open::Parenthesis => "  ( is open",
            Open::Quote('\'') => "  ' is open",
            Open::Quote(_) => "  a name in quotes is open",
            Open::Comment => "  /* is open",
            Open::Trigger => "  the trigger needs END;",
        }))
    }
}

impl Completer for SqlHelper {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        at: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<Pair>)> {
        match complete(&self.catalogue, line, at) {
            Completion::File => self.files.complete_path(line, at),
            Completion::Words { start, words } => {
                let pair = |word: String| Pair {
                    display: word.clone(),
                    replacement: word,
                };
                Ok((start, words.into_iter().map(pair).collect()))
            }
        }
    }
}

impl Validator for SqlHelper {
    /// Enter begins a new line until the statement is complete.
    fn validate(&self, input: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        Ok(match open(input.input()) {
            None => ValidationResult::Valid(None),
            Some(_) => ValidationResult::Incomplete,
        })
    }
}

/// What an input waits for; `None` if it is complete.
fn open(input: &str) -> Option<Open> {
    // A dot command ends with its line.
    let input = format!("{input}\n");
    let mut rest = input.as_bytes();
    loop {
        match split::next(rest, false) {
            Next::Piece { end, .. } => rest = rest.get(end..).unwrap_or_default(),
            Next::Nothing => return None,
            Next::More { open, .. } => return Some(open),
        }
    }
}

impl Highlighter for SqlHelper {
    fn highlight<'l>(&self, line: &'l str, _: usize) -> Cow<'l, str> {
        if line.starts_with(['.', '\\']) {
            return Cow::Borrowed(line);
        }
        let mut colored = String::with_capacity(line.len() * 2);
        let mut end = 0;
        for token in Tokens::new(line.as_bytes()) {
            let Some(color) = color(&token) else { continue };
            let before = line.get(end..token.start).unwrap_or_default();
            let text = line.get(token.start..token.end()).unwrap_or_default();
            colored.extend([before, color, text, RESET]);
            end = token.end();
        }
        colored.push_str(line.get(end..).unwrap_or_default());
        Cow::Owned(colored)
    }

    fn highlight_prompt<'b, 's: 'b, 'p: 'b>(&'s self, prompt: &'p str, _: bool) -> Cow<'b, str> {
        Cow::Owned(format!("{PROMPT}{prompt}{RESET}"))
    }

    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        Cow::Owned(format!("{COMMENT}{hint}{RESET}"))
    }

    fn highlight_char(&self, _: &str, _: usize, kind: CmdKind) -> bool {
        kind != CmdKind::MoveCursor
    }
}

fn color(token: &Token<'_>) -> Option<&'static str> {
    match token.kind {
        TokenKind::Word => {
            let word = std::str::from_utf8(token.text).ok()?;
            is_keyword(word).then_some(KEYWORD)
        }
        TokenKind::Text => Some(TEXT),
        TokenKind::Number => Some(NUMBER),
        TokenKind::Comment => Some(COMMENT),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_continues_until_statement_is_complete() {
        for (input, complete) in [
            ("SELECT 1", false),
            ("SELECT 1;", true),
            ("SELECT 1; SELECT", false),
            ("SELECT ';", false),
            (".tables", true),
            ("", true),
            ("CREATE TRIGGER t AFTER INSERT ON a BEGIN SELECT 1;", false),
        ] {
            assert_eq!(open(input).is_none(), complete, "{input}");
        }
    }

    #[test]
    fn colors_keep_the_text() {
        let colored = SqlHelper::default()
            .highlight("SELECT 'a', b", 0)
            .into_owned();
        assert_eq!(colored, "\x1b[1;34mSELECT\x1b[0m \x1b[32m'a'\x1b[0m, b");
    }
}
