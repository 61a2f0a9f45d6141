//! Turns an INSERT of one row into an INSERT of many rows, because an execution costs the server
//! far more than one more row does.

use dqlite_proto::ServerClass;
use dqlite_proto::sql::{Token, TokenKind, Tokens};

/// The maximum number of values in one execution. SQLite needs much more time to compile statements
/// with more.
const MAX_VALUES: usize = 1024;
/// The maximum for servers that accept no more parameters.
const MAX_VALUES_OLD_SERVERS: usize = 255;
/// With fewer rows than this, a multi-row statement does not pay.
const MIN_ROWS: usize = 8;

/// The parts of a plain INSERT.
pub(super) struct MultiRowInsert {
    /// The text up to the row.
    head: String,
    /// The parameters of one row, in parentheses.
    row: String,
    pub(super) max_rows: usize,
}

impl MultiRowInsert {
    /// Splits a statement with `width` parameters; `None` if it has no multi-row form that pays.
    pub(super) fn of(sql: &str, width: usize, class: Option<ServerClass>) -> Option<Self> {
        let max_values = match class {
            Some(class) if class.has_large_params() => MAX_VALUES,
            _ => MAX_VALUES_OLD_SERVERS,
        };
        Some(Self {
            max_rows: max_values.checked_div(width).filter(|n| *n >= MIN_ROWS)?,
            head: sql.get(..row_at(sql.as_bytes(), width)?)?.to_owned(),
            row: format!("(?{})", ",?".repeat(width - 1)),
        })
    }

    /// The statement that inserts this number of rows.
    pub(super) fn sql(&self, rows: usize) -> String {
        format!("{}{}", self.head, vec![&*self.row; rows].join(","))
    }
}

/// Returns the offset of the row in a plain INSERT of one row: `INSERT [OR ABORT|IGNORE|REPLACE]
/// INTO name [(names)] VALUES (parameter, ...)`, with each parameter once and in order, and nothing
/// after it.
fn row_at(sql: &[u8], width: usize) -> Option<usize> {
    let mut tokens = Tokens::new(sql)
        .filter(|token| token.kind != TokenKind::Comment)
        .peekable();

    let verb = tokens.next()?;
    if verb.is("INSERT") {
        if tokens.next_if(|token| token.is("OR")).is_some() {
            tokens.next_if(|token| ["ABORT", "IGNORE", "REPLACE"].iter().any(|w| token.is(w)))?;
        }
    } else if !verb.is("REPLACE") {
        return None;
    }

    tokens.next_if(|token| token.is("INTO"))?;
    tokens.next_if(is_name)?;
    if tokens.next_if(is(TokenKind::Dot)).is_some() {
        tokens.next_if(is_name)?;
    }
    if tokens.next_if(is(TokenKind::Open)).is_some() {
        list(&mut tokens, is_name)?;
    }

    tokens.next_if(|token| token.is("VALUES"))?;
    let open = tokens.next_if(is(TokenKind::Open))?;
    if list(&mut tokens, is_parameter)? != width {
        return None;
    }

    let _ = tokens.next_if(is(TokenKind::Semicolon));
    tokens.next().is_none().then_some(open.start)
}

/// Reads a list in parentheses and returns its length.
fn list<'a>(
    tokens: &mut std::iter::Peekable<impl Iterator<Item = Token<'a>>>,
    is_one: impl Fn(&Token<'a>) -> bool,
) -> Option<usize> {
    let mut count = 0_usize;
    loop {
        tokens.next_if(&is_one)?;
        count = count.saturating_add(1);
        if tokens.next_if(is(TokenKind::Close)).is_some() {
            return Some(count);
        }
        tokens.next_if(is(TokenKind::Comma))?;
    }
}

fn is(kind: TokenKind) -> impl Fn(&Token<'_>) -> bool {
    move |token| token.kind == kind
}

fn is_name(token: &Token<'_>) -> bool {
    matches!(
        token.kind,
        TokenKind::Word | TokenKind::Quoted | TokenKind::Text
    )
}

/// `?` or a name. Numbered parameters such as `?2` may stand in any order.
fn is_parameter(token: &Token<'_>) -> bool {
    token.kind == TokenKind::Parameter && (token.text == b"?" || !token.text.starts_with(b"?"))
}
