//! The prepared statements of a session, and the splitting of a text into statements.

use std::collections::HashMap;

use dqlite_proto::Failure;
use dqlite_proto::sql::{self, StatementKind};
use dqlite_store::rusqlite::Statement;

use super::execute::{Executor, Prepared};

const MAX_PREPARED: usize = 1024;
/// Clients that send texts mostly repeat them. This is the number that stay prepared, if they are
/// not long.
const MAX_CACHED: usize = 32;
const MAX_CACHED_BYTES: usize = 2 << 10;

#[derive(Default)]
pub(super) struct Statements<'a> {
    /// The statements of the client with their texts, by id. Ids are used again.
    prepared: Vec<Option<(Statement<'a>, Box<str>)>>,
    cached: HashMap<Box<str>, Statement<'a>>,
}

impl<'a> Statements<'a> {
    pub(super) fn is_full(&self) -> bool {
        self.free_id() >= MAX_PREPARED
    }

    pub(super) fn insert(&mut self, statement: Statement<'a>, sql: &str) -> u32 {
        let id = self.free_id();
        if id == self.prepared.len() {
            self.prepared.push(None);
        }
        self.prepared[id] = Some((statement, sql.into()));
        u32::try_from(id).expect("the number of statements is limited")
    }

    pub(super) fn get(&mut self, id: u32) -> Option<Prepared<'_, 'a>> {
        let (statement, sql) = self.prepared.get_mut(id as usize)?.as_mut()?;
        Some(Prepared { statement, sql })
    }

    /// Returns false if no statement has this id.
    pub(super) fn remove(&mut self, id: u32) -> bool {
        match self.prepared.get_mut(id as usize) {
            Some(place) => place.take().is_some(),
            None => false,
        }
    }

    pub(super) fn is_cached(&self, sql: &str) -> bool {
        sql.len() <= MAX_CACHED_BYTES && self.cached.contains_key(sql)
    }

    /// Lets `run` use the first statement of a text with its SQL, and the rest of the text. Returns
    /// that rest. Returns `None` if the text has no statement.
    pub(super) fn with_first<'s>(
        &mut self,
        executor: &Executor<'a>,
        sql: &'s str,
        run: impl FnOnce(Prepared<'_, 'a>, &str) -> Result<(), Failure>,
    ) -> Result<Option<&'s str>, Failure> {
        let may_be_cached = sql.len() <= MAX_CACHED_BYTES;
        if may_be_cached && let Some(statement) = self.cached.get_mut(sql) {
            run(Prepared { statement, sql }, "")?;
            return Ok(Some(""));
        }

        let (first, tail) = first_statement(sql);
        let Some(mut statement) = executor.prepare(first)? else {
            return Ok(None);
        };
        let prepared = Prepared {
            statement: &mut statement,
            sql: first,
        };
        run(prepared, tail)?;

        // A hit in the cache has no tail, so only a text of one statement may enter the cache.
        if may_be_cached && tail.is_empty() && is_repeatable(first) {
            if self.cached.len() >= MAX_CACHED {
                self.cached.clear();
            }
            self.cached.insert(sql.into(), statement);
        }
        Ok(Some(tail))
    }

    fn free_id(&self) -> usize {
        self.prepared
            .iter()
            .position(Option::is_none)
            .unwrap_or(self.prepared.len())
    }
}

/// Splits a text after its first statement, as SQLite does.
pub(super) fn first_statement(text: &str) -> (&str, &str) {
    // Most texts have no semicolon, and need no lexer.
    if text.contains(';')
        && let Some(first) = sql::statements(text).next()
        && first.terminated
    {
        return text.split_at(first.end());
    }
    (text, "")
}

pub(super) fn is_blank(text: &str) -> bool {
    text.is_empty() || sql::statements(text).next().is_none()
}

/// A PRAGMA acts when it is prepared, and so does a statement that EXPLAIN shows.
fn is_repeatable(text: &str) -> bool {
    use StatementKind::{Explain, Pragma};
    sql::statements(text)
        .next()
        .is_some_and(|first| !matches!(first.kind, Pragma | Explain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_split_after_the_semicolon_of_its_first_statement() {
        let trigger = "CREATE TRIGGER t AFTER INSERT ON a BEGIN SELECT ';'; END;";
        assert_eq!(
            first_statement(&format!("{trigger} SELECT 1")),
            (trigger, " SELECT 1")
        );
        assert_eq!(
            first_statement("; SELECT 1; -- é"),
            ("; SELECT 1;", " -- é")
        );
        assert_eq!(first_statement("SELECT 1 -- ;"), ("SELECT 1 -- ;", ""));
        assert!(is_blank(" ; -- x") && !is_blank(";x"));
    }
}
