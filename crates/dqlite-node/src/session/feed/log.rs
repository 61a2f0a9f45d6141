//! Appends to the table of the change feed, and removes its oldest rows.

use std::time::{SystemTime, UNIX_EPOCH};

use dqlite_client::internal::changes::sql::LOG;
use dqlite_store::rusqlite::{Connection, OptionalExtension as _, Params, Result, Statement};

/// Longer data takes several rows, so that each fits into a reply.
const MAX_ROW_BYTES: usize = 256 << 10;
/// What a row counts beside its data.
const ROW_OVERHEAD_BYTES: usize = 32;
/// The number of steps in which old rows go, so that few commits write the oldest pages.
const PRUNING_STEPS: i64 = 64;

pub(super) struct Log<'a> {
    sqlite: &'a Connection,
    clock: fn() -> SystemTime,
    /// Prepared at the first write.
    statements: Option<Statements<'a>>,
}

struct Statements<'a> {
    begin: Statement<'a>,
    newest: Statement<'a>,
    prune: Statement<'a>,
    insert: Statement<'a>,
    repeat: Statement<'a>,
    change_nothing: Statement<'a>,
    commit: Statement<'a>,
}

impl<'a> Log<'a> {
    pub(super) const fn new(sqlite: &'a Connection, clock: fn() -> SystemTime) -> Self {
        Self {
            sqlite,
            clock,
            statements: None,
        }
    }

    /// Appends data of the transaction with this tag. With a `retention` in bytes it first removes
    /// what is further from the end. After an error, the caller rolls back.
    ///
    /// SQLite's own `changes()` stays as it is. No function can hide the log from that counter,
    /// because SQLite restores the counter at the end of each trigger of the next statement.
    pub(super) fn append(&mut self, tag: i64, data: &[u8], retention: Option<i64>) -> Result<()> {
        let statements = match &mut self.statements {
            Some(statements) => statements,
            none => none.insert(Statements::prepare(self.sqlite)?),
        };
        let changes = self.sqlite.changes();
        let now = (self.clock)().duration_since(UNIX_EPOCH);
        let time_ms = i64::try_from(now.unwrap_or_default().as_millis()).unwrap_or(i64::MAX);

        // SQLite has already committed a statement outside a transaction. The store still
        // publishes that commit and this one as one.
        let is_outside = self.sqlite.is_autocommit();
        if is_outside {
            run(&mut statements.begin, ())?;
        }

        // An id is the number of bytes up to the end of its row. So the retention needs no sum.
        let newest = statements.newest.query_row((), |row| row.get(0));
        let mut id: i64 = newest.optional()?.unwrap_or_default();
        if let Some(bytes) = retention
            && id > bytes
        {
            let limit = id - bytes;
            let step = (bytes / PRUNING_STEPS).max(1);
            run(&mut statements.prune, (limit - limit % step,))?;
        }

        for part in data.chunks(MAX_ROW_BYTES) {
            id = id.saturating_add_unsigned((part.len() + ROW_OVERHEAD_BYTES) as u64);
            run(&mut statements.insert, (id, tag, time_ms, part))?;
        }
        // SQLite holds a copy of the data until then.
        statements.insert.clear_bindings();

        // SQLite has no call that sets the counter, so a last write changes this many rows.
        if changes == 0 {
            run(&mut statements.change_nothing, ())?;
        } else if changes != self.sqlite.changes()
            && let Some(last_part) = data.chunks(MAX_ROW_BYTES).next_back()
        {
            let values = (id, tag, time_ms, last_part, changes.cast_signed());
            run(&mut statements.repeat, values)?;
            statements.repeat.clear_bindings();
        }

        if is_outside {
            run(&mut statements.commit, ())?;
        }
        Ok(())
    }
}

impl<'a> Statements<'a> {
    fn prepare(sqlite: &'a Connection) -> Result<Self> {
        let prepare = |sql: &str| sqlite.prepare(&sql.replace("LOG", &format!("main.{LOG}")));
        Ok(Self {
            begin: prepare("BEGIN")?,
            newest: prepare("SELECT id FROM LOG ORDER BY id DESC LIMIT 1")?,
            // The last row before the limit stays: it proves that a cursor there misses nothing.
            prune: prepare(
                "DELETE FROM LOG \
                 WHERE id < (SELECT id FROM LOG WHERE id <= ? ORDER BY id DESC LIMIT 1)",
            )?,
            insert: prepare("INSERT INTO LOG (id, tag, time_ms, data) VALUES (?, ?, ?, ?)")?,
            // Writes one row `?5` times. Only the last copy has the data, which can be large.
            repeat: prepare(
                "REPLACE INTO LOG (id, tag, time_ms, data) \
                 WITH RECURSIVE copies(n) AS \
                 (SELECT 1 UNION ALL SELECT n + 1 FROM copies LIMIT ?5) \
                 SELECT ?1, ?2, ?3, CASE n WHEN ?5 THEN ?4 ELSE x'' END FROM copies",
            )?,
            change_nothing: prepare("DELETE FROM LOG WHERE 0")?,
            commit: prepare("COMMIT")?,
        })
    }
}

/// With `PRAGMA count_changes`, a write returns a row.
fn run(statement: &mut Statement<'_>, params: impl Params) -> Result<()> {
    let mut rows = statement.query(params)?;
    while rows.next()?.is_some() {}
    Ok(())
}
