//! Completion of tables, columns, keywords, dot commands and files.

use std::time::Duration;

use dqlite_client::proto::sql::{Token, TokenKind, Tokens};

use super::super::commands::COMMANDS;
use super::super::session::Session;
use crate::format::keywords::{FUNCTIONS, KEYWORDS};
use crate::format::{Mode, quoted_name};

/// A slow answer is not worth waiting for.
const TIMEOUT: Duration = Duration::from_millis(200);
const MAX_COLUMNS: u32 = 20_000;
const FILE_COMMANDS: [&str; 8] = [
    "read", "i", "output", "o", "once", "import", "backup", "restore",
];
const TABLE_COMMANDS: [&str; 8] = [
    "schema", "d", "tables", "dt", "indexes", "di", "columns", "dump",
];
/// The next name is one of a table.
const BEFORE_TABLES: [&str; 6] = ["FROM", "JOIN", "INTO", "UPDATE", "TABLE", "ON"];

/// The names of the database.
#[derive(Debug, Default)]
pub(super) struct Catalogue {
    tables: Vec<Table>,
}

#[derive(Debug)]
struct Table {
    name: String,
    columns: Vec<String>,
}

/// The possible continuations of a word.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Completion {
    /// Names of files.
    File,
    /// Words that replace the text from `start`.
    Words { start: usize, words: Vec<String> },
}

impl Catalogue {
    /// Reads the names. Returns none if the server does not answer quickly.
    pub(super) fn load(session: &mut Session) -> Self {
        let sql = format!(
            "SELECT m.name, c.name FROM sqlite_master m, pragma_table_info(m.name) c \
             WHERE m.type IN ('table', 'view') ORDER BY m.name, c.cid LIMIT {MAX_COLUMNS}"
        );
        let mut tables: Vec<Table> = Vec::new();
        for row in session.query_within(&sql, TIMEOUT).unwrap_or_default() {
            let (Ok(name), Ok(column)) = (row.get::<String>(0), row.get::<String>(1)) else {
                continue;
            };
            // The line editor would show control characters as they are.
            if (name.clone() + &column).contains(char::is_control) {
                continue;
            }
            match tables.last_mut() {
                Some(table) if table.name == name => table.columns.push(column),
                _ => tables.push(Table {
                    name,
                    columns: vec![column],
                }),
            }
        }
        Self { tables }
    }

    fn tables(&self) -> impl Iterator<Item = String> {
        self.tables.iter().map(|table| quoted_name(&table.name))
    }

    fn columns_of(&self, name: &str) -> impl Iterator<Item = String> {
        let tables = self.tables.iter();
        let named = tables.filter(move |table| table.name.eq_ignore_ascii_case(name));
        named.flat_map(|table| table.columns.iter().map(|column| quoted_name(column)))
    }
}

/// Finds the continuations of the word before `at`.
pub(super) fn complete(catalogue: &Catalogue, line: &str, at: usize) -> Completion {
    let before = line.get(..at).unwrap_or(line);
    let is_name = |char: char| char.is_alphanumeric() || char == '_';
    let start = before.trim_end_matches(is_name).len();
    let word = before.get(start..).unwrap_or_default();
    let head = before.get(..start).unwrap_or_default();
    let words = if let Some(command) = before.strip_prefix(['.', '\\']) {
        match command.split_once(char::is_whitespace) {
            None => COMMANDS
                .iter()
                .map(|command| command.name.to_owned())
                .collect(),
            Some((name, _)) if FILE_COMMANDS.contains(&name) => return Completion::File,
            Some((name, _)) if TABLE_COMMANDS.contains(&name) => catalogue.tables().collect(),
            Some(("mode", _)) => Mode::names().split(", ").map(str::to_owned).collect(),
            Some(_) => Vec::new(),
        }
    } else {
        sql_words(catalogue, line, head, word)
    };
    let matches = |name: &String| {
        let name = name.trim_start_matches('"');
        let start = name.get(..word.len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(word))
    };
    let mut words: Vec<String> = words.into_iter().filter(matches).collect();
    words.sort_unstable();
    words.dedup();
    Completion::Words { start, words }
}

fn sql_words(catalogue: &Catalogue, line: &str, head: &str, word: &str) -> Vec<String> {
    let tokens: Vec<Token<'_>> = Tokens::new(line.as_bytes())
        .filter(|token| token.kind != TokenKind::Comment)
        .collect();
    let earlier: Vec<&Token<'_>> = tokens
        .iter()
        .filter(|token| token.end() <= head.len())
        .collect();
    if let [.., table, dot] = earlier.as_slice()
        && dot.kind == TokenKind::Dot
        && dot.end() == head.len()
    {
        return catalogue
            .columns_of(&table_named(&tokens, &name(table)))
            .collect();
    }
    if earlier
        .last()
        .is_some_and(|last| BEFORE_TABLES.iter().any(|word| last.is(word)))
    {
        return catalogue.tables().collect();
    }
    let mut words: Vec<String> = tokens
        .iter()
        .filter(|token| matches!(token.kind, TokenKind::Word | TokenKind::Quoted))
        .flat_map(|token| catalogue.columns_of(&name(token)).collect::<Vec<_>>())
        .collect();
    if words.is_empty() {
        // FROM is still to come.
        let tables = catalogue.tables.iter();
        words = tables
            .flat_map(|table| catalogue.columns_of(&table.name))
            .collect();
    }
    words.extend(catalogue.tables());
    words.extend(FUNCTIONS.map(str::to_owned));
    // Keywords follow the case of what was typed.
    let is_lower = word.chars().any(char::is_lowercase);
    words.extend(KEYWORDS.map(|keyword| {
        if is_lower {
            keyword.to_ascii_lowercase()
        } else {
            keyword.to_owned()
        }
    }));
    words
}

/// The table that an alias stands for: `FROM table alias` or `table AS alias`.
fn table_named(tokens: &[Token<'_>], alias: &str) -> String {
    let is_alias = |token: &Token<'_>| name(token).eq_ignore_ascii_case(alias);
    let found = tokens.windows(3).find_map(|window| match window {
        [before, table, next] if is_alias(next) && BEFORE_TABLES.iter().any(|w| before.is(w)) => {
            Some(name(table))
        }
        [table, keyword, next] if keyword.is("AS") && is_alias(next) => Some(name(table)),
        _ => None,
    });
    found.unwrap_or_else(|| alias.to_owned())
}

/// A name without its quotes.
fn name(token: &Token<'_>) -> String {
    let text = String::from_utf8_lossy(token.text);
    match token.kind {
        TokenKind::Quoted => text.trim_matches(['"', '`', '[', ']']).to_owned(),
        _ => text.into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        let table = |name: &str, columns: &[&str]| Table {
            name: name.to_owned(),
            columns: columns.iter().map(|column| (*column).to_owned()).collect(),
        };
        let tables = vec![
            table("people", &["id", "name", "first name"]),
            table("places", &["id", "city"]),
        ];
        match complete(&Catalogue { tables }, line, line.len()) {
            Completion::Words { words, .. } => words,
            Completion::File => vec!["(file)".to_owned()],
        }
    }

    #[test]
    fn context_decides_what_is_offered() {
        assert_eq!(words("SELECT * FROM p"), ["people", "places"]);
        assert_eq!(words("select * from people where na"), ["name", "natural"]);
        assert_eq!(
            words("SELECT 1 FROM people p WHERE p.f"),
            ["\"first name\""]
        );
        assert_eq!(words("SELECT 1 FROM places AS x WHERE x.c"), ["city"]);
        assert_eq!(words("SEL"), ["SELECT"]);
        assert_eq!(words("SELECT ci"), ["city"]);
        assert_eq!(words(".tab"), ["tables"]);
        assert_eq!(words(".schema pe"), ["people"]);
        assert_eq!(words(".mode js"), ["json", "jsonl"]);
        assert_eq!(words(".read x"), ["(file)"]);
    }
}
