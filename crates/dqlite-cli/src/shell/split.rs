//! Splits a text into statements and dot commands. No I/O.

use dqlite_proto::sql::{self, Token, TokenKind, Tokens};

/// A piece of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// SQL, with its `;`.
    Statement,
    /// `.command`, `\command` or `# comment`, without the end of its line.
    Command,
}

/// The beginning of a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// A complete piece at these offsets.
    Piece {
        kind: Kind,
        start: usize,
        end: usize,
    },
    /// The piece that begins here is not complete.
    More { start: usize, open: Open },
    /// Only blanks and comments are left.
    Nothing,
}

/// What an incomplete statement waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Open {
    /// `;`, which may be missing at the end of the input.
    Semicolon,
    /// `)`
    Parenthesis,
    /// The end of a quoted text or name.
    Quote(char),
    /// `*/`
    Comment,
    /// `END` of a trigger.
    Trigger,
}

impl Open {
    /// The name in messages.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Semicolon | Self::Parenthesis => "statement",
            Self::Quote('\'') => "text in quotes",
            Self::Quote(_) => "name in quotes",
            Self::Comment => "comment",
            Self::Trigger => "trigger",
        }
    }
}

/// Finds the first piece of a text. At the end of the input, the last `;` may be missing.
pub(crate) fn next(text: &[u8], is_end: bool) -> Next {
    let mut skipped = Tokens::new(text).skip_while(|token| {
        !token.open && matches!(token.kind, TokenKind::Comment | TokenKind::Semicolon)
    });
    let Some(first) = skipped.next() else {
        return Next::Nothing;
    };
    let start = first.start;
    if matches!(first.text, b"." | b"\\") {
        return command(text, start, is_end);
    }
    let rest = text.get(start..).unwrap_or_default();
    if rest.starts_with(b"#") {
        return command(text, start, is_end);
    }
    let Some(statement) = sql::statements(rest).next() else {
        let open = Open::Comment;
        return Next::More { start, open };
    };
    let piece = Next::Piece {
        kind: Kind::Statement,
        start: start + statement.start,
        end: start + statement.end(),
    };
    if statement.terminated {
        return piece;
    }
    match open(rest) {
        Open::Semicolon | Open::Parenthesis if is_end => piece,
        open => Next::More { start, open },
    }
}

/// A dot command ends with its line, or with a `;` outside of quotes.
fn command(text: &[u8], start: usize, is_end: bool) -> Next {
    // To these, a `;` is text.
    const WHOLE_LINE: [&[u8]; 3] = [b"#", b".pri", b".sep"];
    let rest = text.get(start..).unwrap_or_default();
    let takes_line = WHOLE_LINE.iter().any(|name| rest.starts_with(name));
    let mut quote = None;
    for (at, byte) in text.iter().enumerate().skip(start) {
        let is_over = match (byte, quote) {
            (b'\n', _) => true,
            (b';', None) => !takes_line,
            (b'\'' | b'"', None) => {
                quote = Some(byte);
                false
            }
            (_, Some(open)) if open == byte => {
                quote = None;
                false
            }
            _ => false,
        };
        if is_over {
            return Next::Piece {
                kind: Kind::Command,
                start,
                end: at,
            };
        }
    }
    if is_end {
        return Next::Piece {
            kind: Kind::Command,
            start,
            end: text.len(),
        };
    }
    let open = Open::Semicolon;
    Next::More { start, open }
}

/// What the unfinished statement in this text waits for.
fn open(text: &[u8]) -> Open {
    let (mut depth, mut in_trigger, mut ends) = (0_u32, false, [false; 2]);
    for token in Tokens::new(text) {
        if token.open {
            return unclosed(&token);
        }
        match token.kind {
            TokenKind::Comment => continue,
            TokenKind::Open => depth += 1,
            TokenKind::Close => depth = depth.saturating_sub(1),
            // Only the body of a trigger has semicolons inside.
            TokenKind::Semicolon => in_trigger = true,
            _ => {}
        }
        ends = [
            token.kind == TokenKind::Semicolon,
            ends[0] && token.is("END"),
        ];
    }
    match depth {
        _ if in_trigger && !ends[1] => Open::Trigger,
        0 => Open::Semicolon,
        _ => Open::Parenthesis,
    }
}

fn unclosed(token: &Token<'_>) -> Open {
    match token.text.first() {
        Some(b'/') => Open::Comment,
        Some(quote) => Open::Quote(char::from(*quote)),
        None => Open::Semicolon,
    }
}

/// Splits a dot command into words. Quotes work as in a Unix shell; `\` does not.
pub(crate) fn words(command: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    for char in command.chars() {
        match (char, quote) {
            (_, Some(open)) if char == open => quote = None,
            ('\'' | '"', None) => {
                quote = Some(char);
                word.get_or_insert_default();
            }
            (_, None) if char.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(char),
        }
    }
    if let Some(quote) = quote {
        return Err(format!("the closing {quote} is missing"));
    }
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pieces(text: &str) -> Vec<(Kind, &str)> {
        let mut at = 0;
        let mut pieces = Vec::new();
        while let Next::Piece { kind, start, end } = next(&text.as_bytes()[at..], true) {
            pieces.push((kind, &text[at + start..at + end]));
            at += end;
        }
        pieces
    }

    #[test]
    fn statements_and_commands_alternate() {
        let text = "-- first\nSELECT ';';;\n.tables a;b\n\\dt;.mode \"a;b\"\n SELECT 1 -- end";
        let expected = [
            (Kind::Statement, "SELECT ';';"),
            (Kind::Command, ".tables a"),
            (Kind::Statement, "b\n\\dt;"),
            (Kind::Command, ".mode \"a;b\""),
            (Kind::Statement, "SELECT 1"),
        ];
        assert_eq!(pieces(text), expected);
    }

    #[test]
    fn trigger_is_one_statement() {
        let trigger =
            "CREATE TRIGGER t AFTER INSERT ON a BEGIN SELECT CASE 1 WHEN 1 THEN 2 END; END";
        assert_eq!(pieces(trigger), [(Kind::Statement, trigger)]);
        let (start, open) = (0, Open::Trigger);
        let body = trigger.trim_end_matches("; END");
        assert_eq!(
            next(format!("{body};").as_bytes(), true),
            Next::More { start, open }
        );
    }

    #[test]
    fn open_statements_name_what_is_missing() {
        for (text, open) in [
            ("SELECT 'a;", Open::Quote('\'')),
            ("SELECT \"a;", Open::Quote('"')),
            ("SELECT /* a;", Open::Comment),
            ("SELECT (1", Open::Parenthesis),
            ("SELECT 1", Open::Semicolon),
            ("/* a;", Open::Comment),
        ] {
            assert_eq!(
                next(text.as_bytes(), false),
                Next::More { start: 0, open },
                "{text}"
            );
        }
        assert_eq!(next(b" -- done\n ;", false), Next::Nothing);
        assert_eq!(
            next(b".tables", false),
            Next::More {
                start: 0,
                open: Open::Semicolon
            }
        );
    }

    #[test]
    fn words_may_be_quoted() {
        let expected = ["import", "my file.csv", "t", ""];
        assert_eq!(words("import 'my file.csv'  t \"\"").unwrap(), expected);
        assert!(words("read 'x").is_err());
    }
}
