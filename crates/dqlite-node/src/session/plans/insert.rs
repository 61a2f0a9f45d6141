//! Rewrites an INSERT so that a function gives its rows their ids. PURE.
//!
//! | the client's rows | become |
//! | --- | --- |
//! | `(a) VALUES (7), (8)` | `(id, a) VALUES (next(0), 7), (next(1), 8)` |
//! | `(id, a) VALUES (?, 7)` | `(id, a) VALUES (next(0, ?), 7)` |
//! | `(a) SELECT 7` | `(id, a) SELECT next(NULL), 7` |
//! | `DEFAULT VALUES` | `(id) VALUES (next(0))` |
//!
//! The new text must differ from the client's in nothing but the ids. So it calls no function of
//! SQLite, because a client can replace those. And it has no new subquery: if an INSERT reads its
//! own table, SQLite computes all rows before it inserts the first, and `last_insert_rowid()` in
//! the second row has another value.

use std::ops::Range;

use dqlite_proto::sql::{Token, TokenKind, Tokens, quote_identifier};
use dqlite_store::ROWID_FUNCTION;

use crate::session::verbs::unquoted;

/// A table with rowids.
pub(super) struct Shape {
    pub(super) name: String,
    /// The columns that an INSERT without a list fills.
    pub(super) columns: Vec<String>,
    /// The names of the rowid. There is at least one.
    pub(super) keys: Vec<String>,
    pub(super) has_autoincrement: bool,
    /// A trigger runs before each insert. The trigger does not read the rowid.
    pub(super) has_before_trigger: bool,
}

/// The rowid that a row has in the client's statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Key {
    Missing,
    /// The parameter with this number, which may be NULL.
    Parameter(usize),
    Given,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Rewritten {
    /// Only valid if no row has a key.
    pub(super) sql: String,
    pub(super) keys: Vec<Key>,
    /// `None` if the rows come from a query.
    pub(super) row_count: Option<usize>,
}

struct Rewriter<'a> {
    sql: &'a str,
    shape: &'a Shape,
    tokens: Vec<Token<'a>>,
    /// The parts of the text that are replaced, in their order.
    edits: Vec<(Range<usize>, String)>,
    has_query: bool,
}

impl Shape {
    pub(super) fn is_key(&self, name: &str) -> bool {
        self.keys.iter().any(|key| key.eq_ignore_ascii_case(name))
    }

    /// A query that returns a row if the rowid in its parameter exists.
    pub(super) fn lookup(&self) -> String {
        let (table, key) = (quote_identifier(&self.name), self.key());
        format!("SELECT 1 FROM main.{table} WHERE {key} = ?")
    }

    /// A query for the largest rowid, and for the largest one that AUTOINCREMENT remembers. Each is
    /// NULL if there is none.
    pub(super) fn largest_ids(&self) -> String {
        let (table, key) = (quote_identifier(&self.name), self.key());
        let largest = format!("SELECT {key} FROM main.{table} ORDER BY 1 DESC LIMIT 1");
        if !self.has_autoincrement {
            return format!("SELECT ({largest}), NULL");
        }

        // A client can store any value there, and SQLite converts it in this way.
        let name = self.name.replace('\'', "''");
        let sequence =
            format!("SELECT CAST(seq AS INTEGER) FROM main.sqlite_sequence WHERE name = '{name}'");
        format!("SELECT ({largest}), ({sequence})")
    }

    fn key(&self) -> String {
        quote_identifier(&self.keys[0])
    }
}

/// Returns `None` for a form that has no place for an id. SQLite has accepted `sql`, and
/// `number_of` asks SQLite for the number of a parameter that is not a plain `?`.
pub(super) fn rewrite(
    sql: &str,
    shape: &Shape,
    number_of: impl Fn(&str) -> Option<usize>,
) -> Option<Rewritten> {
    let tokens = Tokens::new(sql.as_bytes()).filter(|it| it.kind != TokenKind::Comment);
    let mut rewriter = Rewriter {
        sql,
        shape,
        tokens: tokens.collect(),
        edits: Vec::new(),
        has_query: false,
    };
    let keys = rewriter.rewrite(&number_of)?;

    let mut text = String::new();
    let mut copied = 0;
    for (range, new) in rewriter.edits {
        text.extend([&sql[copied..range.start], &new]);
        copied = range.end;
    }
    text.push_str(&sql[copied..]);

    Some(Rewritten {
        sql: text,
        row_count: (!rewriter.has_query).then_some(keys.len()),
        keys,
    })
}

impl Rewriter<'_> {
    fn rewrite(&mut self, number_of: &dyn Fn(&str) -> Option<usize>) -> Option<Vec<Key>> {
        let head = self.after_table()?;
        if self.is(head, "DEFAULT") {
            let row = format!("({}) VALUES ({ROWID_FUNCTION}(0))", self.shape.key());
            let range = self.tokens[head].start..self.tokens.get(head + 1)?.end();
            self.edits.push((range, row));
            return Some(vec![Key::Missing]);
        }

        let (source, key) = self.rewrite_columns(head)?;
        match key {
            _ if self.is(source, "VALUES") => self.rewrite_rows(source + 1, key, number_of),
            Some(position) if self.selects_null(source, position) => None,
            Some(_) => Some(vec![Key::Given]),
            // SQLite copies the records of `INSERT INTO a SELECT * FROM b`, in the order of their
            // rowids and sometimes with them. A query could choose an index instead.
            None if source == head && self.is_star(source + 1) => None,
            None => self.rewrite_select(source),
        }
    }

    /// The index after `INTO schema.table AS alias`.
    fn after_table(&self) -> Option<usize> {
        let mut index = self.tokens.iter().position(|it| it.is("INTO"))? + 2;
        if self.kind(index) == Some(TokenKind::Dot) {
            index += 2;
        }
        if self.is(index, "AS") {
            index += 2;
        }
        Some(index)
    }

    /// Adds the key to the columns if they lack it. Returns the index after the columns, and the
    /// position that the key has in the client's rows.
    fn rewrite_columns(&mut self, head: usize) -> Option<(usize, Option<usize>)> {
        let (shape, key) = (self.shape, self.shape.key());
        let Some((items, end)) = self.list(head) else {
            let position = shape.columns.iter().position(|it| shape.is_key(it));
            if position.is_none() {
                let columns: Vec<_> = shape
                    .columns
                    .iter()
                    .map(|it| quote_identifier(it))
                    .collect();
                let start = self.tokens.get(head)?.start;
                self.insert(start, format!("({key}, {}) ", columns.join(", ")));
            }
            return Some((head, position));
        };

        let is_key = |item: &Range<usize>| shape.is_key(&unquoted(self.text(item.start)));
        let first = items.iter().position(is_key);
        let last = items.iter().rposition(is_key);

        // `(id, rowid)` names the key twice, and the node would have to know which value wins.
        if first != last {
            return None;
        }
        if first.is_none() {
            self.insert(self.tokens[head].end(), format!("{key}, "));
        }
        Some((end, first))
    }

    fn rewrite_rows(
        &mut self,
        mut index: usize,
        key: Option<usize>,
        number_of: &dyn Fn(&str) -> Option<usize>,
    ) -> Option<Vec<Key>> {
        let numbers = self.parameter_numbers(number_of)?;
        let mut keys = Vec::new();
        loop {
            let (items, end) = self.list(index)?;
            let row = keys.len();
            if let Some(position) = key {
                keys.push(self.rewrite_key(items.get(position)?, row, &numbers));
            } else {
                let id = format!("{ROWID_FUNCTION}({row}), ");
                self.insert(self.tokens[index].end(), id);
                keys.push(Key::Missing);
            }

            // `VALUES (1) UNION SELECT 2` has more rows than its list.
            if self.kind(end) != Some(TokenKind::Comma) {
                return self.ends_source(end).then_some(keys);
            }
            index = end + 1;
        }
    }

    fn rewrite_key(&mut self, item: &Range<usize>, row: usize, numbers: &[usize]) -> Key {
        let token = self.tokens[item.start];
        let key = match token.kind {
            _ if item.len() != 1 => return Key::Given,
            TokenKind::Parameter => Key::Parameter(numbers[item.start]),
            _ if token.is("NULL") => Key::Missing,
            _ => return Key::Given,
        };

        // A parameter must stay, so that the later ones keep their numbers.
        let new = format!("{ROWID_FUNCTION}({row}, {})", self.text(item.start));
        self.edits.push((token.start..token.end(), new));
        key
    }

    /// A new first column must change neither the rows of the query nor their order.
    fn rewrite_select(&mut self, source: usize) -> Option<Vec<Key>> {
        const CLAUSES: [&str; 5] = ["UNION", "INTERSECT", "EXCEPT", "GROUP", "ORDER"];

        // ON may belong to a join, so the search goes on after it. Subqueries are skipped.
        let mut index = source + 1;
        while !self.ends_source(index) || self.is(index, "ON") {
            if CLAUSES.iter().any(|it| self.is(index, it)) {
                return None;
            }
            index = self.list(index).map_or(index + 1, |(_, end)| end);
        }

        let has_quantifier = self.is(source + 1, "DISTINCT") || self.is(source + 1, "ALL");
        if !self.is(source, "SELECT") || has_quantifier {
            return None;
        }

        let id = format!(" {ROWID_FUNCTION}(NULL),");
        self.insert(self.tokens[source].end(), id);
        self.has_query = true;
        Some(vec![Key::Missing])
    }

    /// Returns true if a SELECT of the query has a literal NULL as its column at `position`.
    fn selects_null(&self, source: usize, position: usize) -> bool {
        // The number of the column in which the token is, outside of parentheses.
        let mut column = None;
        let mut is_start = false;

        let mut index = source;
        while index < self.tokens.len() {
            if is_start && column == Some(position) && self.is(index, "NULL") {
                return true;
            }

            if self.is(index, "SELECT") {
                (column, is_start) = (Some(0), true);
            } else if self.kind(index) == Some(TokenKind::Comma) {
                (column, is_start) = (column.map(|it| it + 1), true);
            } else if !self.is(index, "DISTINCT") && !self.is(index, "ALL") {
                is_start = false;
            }
            index = self.list(index).map_or(index + 1, |(_, end)| end);
        }
        false
    }

    /// The items of the list in the parentheses at `open`, and the index after the list.
    fn list(&self, open: usize) -> Option<(Vec<Range<usize>>, usize)> {
        if self.kind(open) != Some(TokenKind::Open) {
            return None;
        }

        let mut items = Vec::new();
        let mut start = open + 1;
        let mut depth = 0_usize;
        for (index, token) in self.tokens.iter().enumerate().skip(start) {
            match (token.kind, depth) {
                (TokenKind::Open, _) => depth += 1,
                (TokenKind::Comma, 0) => {
                    items.push(start..index);
                    start = index + 1;
                }
                (TokenKind::Close, 0) => {
                    items.push(start..index);
                    return Some((items, index + 1));
                }
                (TokenKind::Close, _) => depth -= 1,
                _ => {}
            }
        }
        None
    }

    /// The number of the parameter at each index, or 0.
    fn parameter_numbers(&self, number_of: &dyn Fn(&str) -> Option<usize>) -> Option<Vec<usize>> {
        // A plain `?` gets the number after the largest one so far: in `?7, ?` it is 8.
        let mut largest = 0;
        let mut numbers = Vec::with_capacity(self.tokens.len());
        for index in 0..self.tokens.len() {
            let number = match self.text(index) {
                _ if self.kind(index) != Some(TokenKind::Parameter) => 0,
                "?" => largest + 1,
                name => number_of(name)?,
            };
            largest = number.max(largest);
            numbers.push(number);
        }
        Some(numbers)
    }

    fn ends_source(&self, index: usize) -> bool {
        matches!(self.kind(index), None | Some(TokenKind::Semicolon))
            || self.is(index, "ON")
            || self.is(index, "RETURNING")
    }

    fn insert(&mut self, offset: usize, text: String) {
        self.edits.push((offset..offset, text));
    }

    fn is(&self, index: usize, keyword: &str) -> bool {
        self.tokens.get(index).is_some_and(|it| it.is(keyword))
    }

    fn is_star(&self, index: usize) -> bool {
        self.kind(index) == Some(TokenKind::Operator) && self.text(index) == "*"
    }

    fn kind(&self, index: usize) -> Option<TokenKind> {
        self.tokens.get(index).map(|it| it.kind)
    }

    fn text(&self, index: usize) -> &str {
        &self.sql[self.tokens[index].start..self.tokens[index].end()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(sql: &str, keys: &[&str]) -> Option<(String, Vec<Key>)> {
        let shape = Shape {
            name: "t".into(),
            columns: vec!["a".into(), "id".into()],
            keys: keys.iter().map(ToString::to_string).collect(),
            has_autoincrement: false,
            has_before_trigger: false,
        };
        let new = rewrite(sql, &shape, |name| name[1..].parse().ok())?;
        Some((new.sql.replace(ROWID_FUNCTION, "NEXT"), new.keys))
    }

    #[test]
    fn each_row_without_a_key_gets_an_id() {
        use Key::{Missing, Parameter};
        for (sql, expected, keys) in [
            (
                "INSERT INTO main.t AS u (a) VALUES (f(1, 2)), (')')",
                r#"INSERT INTO main.t AS u ("id", a) VALUES (NEXT(0), f(1, 2)), (NEXT(1), ')')"#,
                &[Missing, Missing][..],
            ),
            (
                "REPLACE INTO t VALUES (?7, ?), (?, /**/ NULL) ON CONFLICT DO NOTHING",
                "REPLACE INTO t VALUES (?7, NEXT(0, ?)), \
                 (?, /**/ NEXT(1, NULL)) ON CONFLICT DO NOTHING",
                &[Parameter(8), Missing],
            ),
            (
                "INSERT INTO t ([ROWID], a) VALUES (?2, 1)",
                "INSERT INTO t ([ROWID], a) VALUES (NEXT(0, ?2), 1)",
                &[Parameter(2)],
            ),
            (
                "INSERT INTO t DEFAULT VALUES;",
                r#"INSERT INTO t ("id") VALUES (NEXT(0));"#,
                &[Missing],
            ),
            (
                "INSERT INTO t (a) SELECT* FROM (SELECT 1 ORDER BY 1) JOIN u ON 1",
                "INSERT INTO t (\"id\", a) SELECT NEXT(NULL),* \
                 FROM (SELECT 1 ORDER BY 1) JOIN u ON 1",
                &[Missing],
            ),
        ] {
            let expected = Some((expected.to_owned(), keys.to_vec()));
            assert_eq!(rewritten(sql, &["id", "rowid"]), expected);
        }
        assert_eq!(
            rewritten("INSERT INTO t VALUES (1, 2)", &["oid"])
                .unwrap()
                .0,
            r#"INSERT INTO t ("oid", "a", "id") VALUES (NEXT(0), 1, 2)"#
        );
    }

    #[test]
    fn given_keys_are_recognized() {
        for sql in [
            "INSERT INTO t VALUES (1, ? + 1)",
            "INSERT INTO t SELECT 1, 2",
        ] {
            assert_eq!(rewritten(sql, &["id"]).unwrap().1, [Key::Given]);
        }
    }

    #[test]
    fn query_whose_rows_would_change_is_not_rewritten() {
        for source in [
            "SELECT DISTINCT a FROM u",
            "SELECT a FROM u JOIN v ON 1 ORDER BY 1",
            "SELECT a FROM u GROUP BY 1",
            "VALUES (1) UNION SELECT 1",
            "WITH c AS (SELECT 1) SELECT * FROM c",
        ] {
            let sql = format!("INSERT INTO t (a) {source}");
            assert_eq!(rewritten(&sql, &["id"]), None, "{source}");
        }
        assert_eq!(rewritten("INSERT INTO t SELECT * FROM u", &["oid"]), None);
    }
}
