//! What a transaction has done without the write lock, so that it can be repeated. PURE.

use std::time::Duration;

use dqlite_proto::fresh::{self, DigestKey};
use dqlite_proto::sql::StatementKind;
use dqlite_proto::{Failure, Params, ParamsRef, Response};
use dqlite_store::{Inputs, ReservedRowids};

use super::verbs::Write;

/// Statements are repeated under the write lock, so only this much work is kept for that.
const MAX_STEPS: usize = 1000;
const MAX_INSTRUCTIONS: u64 = 1_000_000;
/// One instruction can take long, such as a function or `count(*)`.
const MAX_TIME: Duration = Duration::from_secs(1);
const MAX_RESULT_BYTES: usize = 16 << 20;
/// The most SQL, parameters and inputs that are kept, for the steps and for the opening each.
const MAX_KEPT_BYTES: usize = 256 << 10;

/// What is known of a transaction that has only read. The knowledge only shrinks.
pub(super) enum Reads {
    /// A second run can prove that the client would have seen the same in another state.
    Repeatable(History),
    /// The transaction has read something that cannot be compared, or too much. Only unchanged
    /// pages prove that its reads are still valid.
    Unrepeatable(Opening),
    /// Not even its savepoints are known, so the transaction cannot move to another state.
    Unknown,
}

/// All statements of a transaction that does not have the write lock.
#[derive(Default)]
pub(super) struct History {
    opening: Opening,
    steps: Vec<Step>,
    cost: Cost,
}

/// The statements that open a transaction again: its BEGIN, and its statements about savepoints
/// before the first write.
#[derive(Default)]
pub(super) struct Opening {
    statements: Vec<Box<str>>,
    bytes: usize,
}

/// A statement with all that its second run needs.
pub(super) struct Step {
    pub(super) sql: Box<str>,
    pub(super) write: Write,
    pub(super) params: Params,
    pub(super) is_query: bool,
    pub(super) inputs: Inputs,
    pub(super) rowids: Option<ReservedRowids>,
    pub(super) basis: Option<Basis>,
    pub(super) reply: Reply,
}

/// All that an inspection or an invalid query has seen of the database. While that is the same,
/// the step does not run again, because its reply also depends on the session. For example, a
/// client finds that a function is missing, and then registers it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Basis {
    /// The schema with this version.
    Schema(i64),
    /// The state with this number.
    State(u64),
}

/// The first run of a statement.
pub(super) struct Run<'a> {
    pub(super) sql: &'a str,
    pub(super) write: Write,
    pub(super) params: ParamsRef<'a>,
    pub(super) is_query: bool,
    pub(super) inputs: Inputs,
    pub(super) rowids: Option<ReservedRowids>,
    pub(super) basis: Option<Basis>,
    pub(super) instructions: u32,
    pub(super) time: Duration,
}

/// What a client has learnt from a statement.
#[derive(PartialEq)]
pub(super) enum Reply {
    /// The reply to a query without columns.
    Nothing,
    Rows {
        digest: u64,
        bytes: usize,
        /// The rowid and the count of a write, if the client gets them after the rows.
        result: Option<Response>,
    },
    Result(Response),
    Failure(Failure),
}

/// What a statement has returned.
pub(super) struct Observed {
    /// `None` if the statement has columns, and no digest was made of its rows.
    pub(super) rows: Option<Reply>,
    pub(super) instructions: u32,
}

/// Hashes the messages of a result, with its columns and the order of its rows.
pub(super) struct Digest {
    hasher: fresh::Digest,
    bytes: usize,
}

#[derive(Clone, Copy, Default)]
struct Cost {
    instructions: u64,
    time: Duration,
    kept_bytes: usize,
    result_bytes: usize,
}

impl Reads {
    /// Adds a statement. `rows` is `None` if its result cannot be compared.
    pub(super) fn with(self, kind: StatementKind, run: Run<'_>, rows: Option<Reply>) -> Self {
        use StatementKind::{Begin, Other, Pragma, Release, RollbackTo, Savepoint, Select, Values};

        match (kind, rows) {
            (Begin | Savepoint | Release | RollbackTo, Some(Reply::Nothing)) => {
                self.with_opening(run.sql)
            }
            // The setting outlives a rollback, and the client has learnt nothing.
            (Pragma, Some(Reply::Nothing)) => self,
            (Select | Values, Some(rows @ Reply::Rows { .. })) => self.with_query(run, rows),
            // Our lexer does not know the statement, but SQLite may have seen a savepoint in it.
            (Other, Some(Reply::Nothing)) => Self::Unknown,
            _ => self.without_steps(),
        }
    }

    pub(super) fn without_steps(self) -> Self {
        match self {
            Self::Repeatable(history) => Self::Unrepeatable(history.opening),
            Self::Unrepeatable(_) | Self::Unknown => self,
        }
    }

    fn with_opening(mut self, sql: &str) -> Self {
        let opening = match &mut self {
            Self::Repeatable(history) => &mut history.opening,
            Self::Unrepeatable(opening) => opening,
            Self::Unknown => return self,
        };

        opening.bytes += sql.len();
        if opening.bytes > MAX_KEPT_BYTES {
            return Self::Unknown;
        }
        opening.statements.push(sql.into());
        self
    }

    fn with_query(mut self, run: Run<'_>, rows: Reply) -> Self {
        if let Self::Repeatable(history) = &mut self
            && !history.record_step(run, rows)
        {
            return self.without_steps();
        }
        self
    }
}

impl History {
    pub(super) const fn opening(&self) -> &Opening {
        &self.opening
    }

    /// All that the client has seen, in its order.
    pub(super) fn steps(&self) -> &[Step] {
        &self.steps
    }

    /// The time of the first run.
    pub(super) const fn time(&self) -> Duration {
        self.cost.time
    }

    /// The ids that the steps have reserved.
    pub(super) fn reservations(&self) -> Vec<&ReservedRowids> {
        let steps = self.steps.iter();
        steps.filter_map(|step| step.rowids.as_ref()).collect()
    }

    /// Returns false, and changes nothing, if the history has no room for the statement.
    pub(super) fn record_step(&mut self, run: Run<'_>, reply: Reply) -> bool {
        let cost = self.cost.with(&run, &reply);
        if !cost.is_bounded() || self.steps.len() >= MAX_STEPS {
            return false;
        }

        // The parameters lie in the buffer of the request, which the next request overwrites.
        let mut params = Params::new();
        for value in run.params.values() {
            if params.push_any(value).is_err() {
                return false;
            }
        }

        self.cost = cost;
        self.steps.push(Step {
            sql: run.sql.into(),
            write: run.write,
            params,
            is_query: run.is_query,
            inputs: run.inputs,
            rowids: run.rowids,
            basis: run.basis,
            reply,
        });
        true
    }

    /// Returns false if a statement is too large for the history, whatever its result is.
    pub(super) fn has_room_for(&self, sql: &str, params: ParamsRef<'_>) -> bool {
        self.cost.kept_bytes + sql.len() + params.size(1) <= MAX_KEPT_BYTES
    }
}

impl<'a> Run<'a> {
    /// The run of a query that SQLite could not prepare.
    pub(super) fn of_invalid(sql: &'a str, basis: Basis) -> Self {
        Self {
            sql,
            write: Write::Nothing,
            params: ParamsRef::NONE,
            is_query: true,
            inputs: Inputs::default(),
            rowids: None,
            basis: Some(basis),
            instructions: 0,
            time: Duration::ZERO,
        }
    }
}

impl Opening {
    pub(super) fn statements(&self) -> &[Box<str>] {
        &self.statements
    }
}

impl Cost {
    fn with(mut self, run: &Run<'_>, reply: &Reply) -> Self {
        let rowids = run.rowids.as_ref().map_or(0, |it| size_of_val(it.ids()));
        self.instructions += u64::from(run.instructions);
        self.time += run.time;
        self.kept_bytes += run.sql.len() + run.params.size(1) + run.inputs.bytes() + rowids;

        match reply {
            Reply::Rows { bytes, .. } => self.result_bytes += bytes,
            Reply::Failure(failure) => self.kept_bytes += failure.message.len(),
            Reply::Nothing | Reply::Result(_) => {}
        }
        self
    }

    fn is_bounded(self) -> bool {
        self.instructions <= MAX_INSTRUCTIONS
            && self.time <= MAX_TIME
            && self.kept_bytes <= MAX_KEPT_BYTES
            && self.result_bytes <= MAX_RESULT_BYTES
    }
}

impl Digest {
    pub(super) fn new(key: DigestKey) -> Self {
        Self {
            hasher: fresh::Digest::new(key),
            bytes: 0,
        }
    }

    pub(super) fn add(&mut self, messages: &[u8]) {
        self.bytes += messages.len();
        // A larger result is never compared.
        if self.bytes <= MAX_RESULT_BYTES {
            self.hasher.add(messages);
        }
    }

    pub(super) fn finish(self) -> Reply {
        Reply::Rows {
            digest: self.hasher.finish(),
            bytes: self.bytes,
            result: None,
        }
    }
}
