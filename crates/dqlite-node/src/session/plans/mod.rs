//! Decides whether a statement can run twice, and how an INSERT gets reserved rowids.

mod insert;
mod numbering;
mod tables;
mod triggers;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use dqlite_client::internal::changes::sql::LOG;
use dqlite_proto::sql::StatementKind;
use dqlite_proto::{ParamsRef, ValueRef};
use dqlite_store::rusqlite::{Connection, Result, Statement, StatementStatus};
use dqlite_store::{NewRows, ReservedRowids, Use, is_own_function};

use self::insert::{Key, Shape};
pub(super) use self::numbering::Numbering;
use self::tables::Table;
use super::verbs::kind;

/// The number of plans that stay prepared.
const MAX_PLANS: usize = 128;
/// The limit for the SQL of all plans together.
pub(super) const MAX_SQL_BYTES: usize = 256 << 10;
/// The memory that the clients' statements in the plans of a session may take between requests.
/// The rewritten statements take about as much again. No shared budget counts either, and an INSERT
/// of 8,000 rows needs 5 MiB.
const MAX_IDLE_BYTES: usize = 256 << 10;

/// The plans of a session, for one version of its schema.
#[derive(Default)]
pub(super) struct Plans<'a> {
    schema_changes: u64,
    by_sql: HashMap<Box<str>, Plan<'a>>,
    sql_bytes: usize,
    statement_bytes: usize,
    tables: HashMap<String, Table>,
}

pub(super) struct Plan<'a> {
    /// The client's own statement.
    pub(super) statement: Statement<'a>,
    /// The memory of that statement, with the programs of its triggers.
    statement_bytes: usize,
    method: Method<'a>,
    /// The tables that get rows from its triggers, or from an INSERT that cannot be rewritten.
    numbered_by_sqlite: Vec<Numbering<'a>>,
    /// True if the statement may call `changes()` after one of its triggers has written. Only
    /// SQLite's own counter is right then, because SQLite restores it at the end of each trigger.
    /// A write to `sqlite_sequence` would change that counter, so the statement skips no ids.
    pub(super) needs_real_changes: bool,
}

enum Method<'a> {
    Unchanged,
    Insert(Box<Insert<'a>>, Vec<Key>),
    NeedsLock,
}

/// An INSERT whose rowids the node can choose.
pub(super) struct Insert<'a> {
    pub(super) numbering: Numbering<'a>,
    /// `None` if the rows come from a query.
    row_count: Option<usize>,
    /// The rewritten text.
    pub(super) sql: String,
    /// The rewritten statement. Most ordinary inserts never need it, so its first use prepares it.
    pub(super) statement: Option<Statement<'a>>,
    lookup: Statement<'a>,
}

/// How a statement runs with certain parameters.
pub(super) enum Choice<'p, 'a> {
    Unchanged,
    Rewritten(&'p mut Insert<'a>),
    /// The statement must run only once, or its rowids cannot be reserved.
    NeedsLock,
}

impl<'a> Plans<'a> {
    /// Forgets the plans if the schema has changed since the last call.
    pub(super) fn follow_schema(&mut self, schema_changes: u64) {
        if self.schema_changes != schema_changes {
            *self = Self {
                schema_changes,
                ..Self::default()
            };
        }
    }

    pub(super) fn clear(&mut self) {
        self.by_sql.clear();
        self.tables.clear();
        self.sql_bytes = 0;
        self.statement_bytes = 0;
    }

    /// Forgets the largest plans, until the others may stay in an idle session.
    pub(super) fn shrink(&mut self) {
        while self.statement_bytes > MAX_IDLE_BYTES {
            let largest = self.by_sql.iter().max_by_key(|(_, it)| it.statement_bytes);
            let (sql, plan) = largest.expect("only plans add to the sum");
            self.sql_bytes -= sql.len();
            self.statement_bytes -= plan.statement_bytes;

            let sql = sql.clone();
            self.by_sql.remove(&sql);
        }
    }

    pub(super) fn get(&mut self, sql: &str) -> Option<&mut Plan<'a>> {
        self.by_sql.get_mut(sql)
    }

    /// Plans a query or a change of rows.
    pub(super) fn add(&mut self, sqlite: &'a Connection, sql: &str) -> Result<()> {
        if self.by_sql.len() >= MAX_PLANS || self.sql_bytes + sql.len() > MAX_SQL_BYTES {
            self.clear();
        }

        // SQLite tells its authorizer what the statement uses, with its views and triggers.
        let (statement, uses) = Use::record(|| sqlite.prepare(sql));
        let statement = statement?;
        let method = self.method(sqlite, &statement, sql, &uses)?;
        let numbered_by_sqlite = self.numberings(sqlite, sql, &method, &uses)?;

        let statement_bytes = statement.get_status(StatementStatus::MemUsed);
        let plan = Plan {
            statement,
            statement_bytes: usize::try_from(statement_bytes).unwrap_or(0),
            method,
            numbered_by_sqlite,
            needs_real_changes: needs_real_changes(&uses),
        };
        self.sql_bytes += sql.len();
        self.statement_bytes += plan.statement_bytes;
        self.by_sql.insert(sql.into(), plan);
        Ok(())
    }

    /// The tables for `Plan::numbered_by_sqlite`. Nobody reserves the ids of other kinds of tables.
    fn numberings(
        &mut self,
        sqlite: &'a Connection,
        sql: &str,
        method: &Method<'a>,
        uses: &[Use],
    ) -> Result<Vec<Numbering<'a>>> {
        let mut inserted = uses.iter().filter_map(|it| match it {
            Use::Insert(name) => Some(name),
            _ => None,
        });
        // The method covers the statement's own insert, which is the first one.
        if is_insert(sql) && !matches!(method, Method::NeedsLock) {
            inserted.next();
        }

        let mut numberings = Vec::new();
        for name in inserted.collect::<BTreeSet<_>>() {
            if let Table::WithRowids(shape) | Table::WithWatchedRowids(shape) =
                self.table(sqlite, name)?
            {
                numberings.push(Numbering::new(sqlite, shape)?);
            }
        }
        Ok(numberings)
    }

    fn method(
        &mut self,
        sqlite: &'a Connection,
        statement: &Statement<'a>,
        sql: &str,
        uses: &[Use],
    ) -> Result<Method<'a>> {
        for one in uses {
            let is_repeatable = match one {
                Use::Read(name) | Use::Delete(name) | Use::Insert(name) | Use::Update(name, _) => {
                    !matches!(self.table(sqlite, name)?, Table::NotRepeatable)
                }
                Use::Count(name) => !name.eq_ignore_ascii_case(LOG),
                Use::Function(name) => is_own_function(name),
                Use::Other => false,
            };
            if !is_repeatable {
                return Ok(Method::NeedsLock);
            }
        }

        // The statement's own insert comes before those of its triggers.
        let is_insert = is_insert(sql);
        let target = uses.iter().find_map(|it| match it {
            Use::Insert(name) if is_insert => self.tables.get(name),
            _ => None,
        });
        Ok(match target {
            None | Some(Table::WithoutRowids) => Method::Unchanged,
            Some(Table::WithRowids(shape)) => plan_insert(sqlite, statement, sql, shape, uses),
            Some(Table::WithWatchedRowids(_) | Table::OwnRowids | Table::NotRepeatable) => {
                Method::NeedsLock
            }
        })
    }

    fn table(&mut self, sqlite: &Connection, name: &str) -> Result<&Table> {
        if !self.tables.contains_key(name) {
            self.tables
                .insert(name.to_owned(), tables::read(sqlite, name)?);
        }
        Ok(&self.tables[name])
    }
}

impl<'a> Plan<'a> {
    pub(super) fn choose(&mut self, params: ParamsRef<'_>) -> Choice<'_, 'a> {
        match &mut self.method {
            Method::Unchanged => Choice::Unchanged,
            Method::NeedsLock => Choice::NeedsLock,
            Method::Insert(insert, keys) => match missing_keys(keys, params) {
                0 => Choice::Unchanged,
                missing if missing == keys.len() => Choice::Rewritten(insert),
                // The key of one row could be the reserved id of another.
                _ => Choice::NeedsLock,
            },
        }
    }

    /// The tables in which SQLite may choose any number of ids that the node cannot replace.
    pub(super) fn numbered_by_sqlite(&mut self, params: ParamsRef<'_>) -> Vec<&mut Numbering<'a>> {
        let needs_lock = matches!(self.choose(params), Choice::NeedsLock);

        let mut tables: Vec<_> = self.numbered_by_sqlite.iter_mut().collect();
        if needs_lock && let Method::Insert(insert, _) = &mut self.method {
            tables.push(&mut insert.numbering);
        }
        tables
    }
}

impl Insert<'_> {
    /// Reads where SQLite would put the new rows, in the state that the connection shows.
    pub(super) fn new_rows(&mut self) -> Result<NewRows> {
        Ok(NewRows {
            table: Arc::clone(&self.numbering.table),
            largest_id: self.numbering.largest_id()?,
            count: self.row_count,
        })
    }

    /// Returns true if the ids are for this table, and no row has had one of them. A taken id must
    /// never reach a conflict clause, which would replace the other row or ignore the new one.
    pub(super) fn can_use(&mut self, reserved: &ReservedRowids) -> Result<bool> {
        if reserved.table() != &*self.numbering.table || reserved.is_taken() {
            return Ok(false);
        }

        for id in reserved.ids() {
            if self.lookup.exists([id])? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn is_insert(sql: &str) -> bool {
    matches!(kind(sql), StatementKind::Insert | StatementKind::Replace)
}

/// See [`Plan::needs_real_changes`]. An update of two columns also counts as two writes.
fn needs_real_changes(uses: &[Use]) -> bool {
    let is_write = |it: &&Use| matches!(it, Use::Insert(_) | Use::Update(..) | Use::Delete(_));
    let is_call = |it: &Use| matches!(it, Use::Function(f) if f.eq_ignore_ascii_case("changes"));
    uses.iter().any(is_call) && uses.iter().filter(is_write).count() > 1
}

fn plan_insert<'a>(
    sqlite: &'a Connection,
    statement: &Statement<'a>,
    sql: &str,
    shape: &Shape,
    uses: &[Use],
) -> Method<'a> {
    let number_of = |name: &str| statement.parameter_index(name).ok().flatten();
    let Some(new) = insert::rewrite(sql, shape, number_of) else {
        return Method::NeedsLock;
    };
    if new.keys.iter().all(|key| *key == Key::Given) {
        return Method::Unchanged;
    }
    if can_change_own_ids(shape, uses) {
        return Method::NeedsLock;
    }

    let lookup = sqlite.prepare(&shape.lookup());
    let (Ok(lookup), Ok(numbering)) = (lookup, Numbering::new(sqlite, shape)) else {
        return Method::NeedsLock;
    };

    let insert = Insert {
        numbering,
        row_count: new.row_count,
        sql: new.sql,
        statement: None,
        lookup,
    };
    Method::Insert(Box::new(insert), new.keys)
}

/// Returns true if ids that were chosen before the statement can be wrong when it inserts.
///
/// A trigger or an upsert can give such an id to another row. And SQLite chooses an id after the
/// BEFORE triggers, so it chooses a smaller one if a trigger has deleted the last row.
fn can_change_own_ids(shape: &Shape, uses: &[Use]) -> bool {
    let changes_ids = |it: &&Use| match it {
        Use::Insert(table) => *table == shape.name,
        Use::Update(table, column) => {
            *table == shape.name && (column == "ROWID" || shape.is_key(column))
        }
        Use::Delete(table) => *table == shape.name && shape.has_before_trigger,
        _ => false,
    };
    // One of them is the statement's own insert.
    uses.iter().filter(changes_ids).count() > 1
}

/// The number of rows for which SQLite would choose the rowid.
fn missing_keys(keys: &[Key], params: ParamsRef<'_>) -> usize {
    // Parameters can only be read in their order, so they are read once, and only if needed.
    let mut nulls: Option<Vec<bool>> = None;
    let read_nulls = || params.values().map(binds_null).collect();

    let mut missing = 0;
    for key in keys {
        let is_missing = match *key {
            Key::Missing => true,
            Key::Given => false,
            Key::Parameter(number) => {
                // A parameter that the client has not sent is NULL.
                let nulls = nulls.get_or_insert_with(read_nulls);
                nulls.get(number - 1).copied().unwrap_or(true)
            }
        };
        if is_missing {
            missing += 1;
        }
    }
    missing
}

/// SQLite also binds NaN as NULL.
const fn binds_null(value: ValueRef<'_>) -> bool {
    match value {
        ValueRef::Float(number) => number.is_nan(),
        other => matches!(other, ValueRef::Null),
    }
}
