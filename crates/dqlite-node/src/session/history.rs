//! What a transaction has done without the write lock, so that it can be repeated. PURE.

use std::hash::{BuildHasher as _, DefaultHasher, Hasher as _, RandomState};

use dqlite_proto::sql::StatementKind;
use dqlite_proto::{Failure, Params, ParamsRef, Response};
use dqlite_store::{Inputs, Reserved};

use super::verbs::Write;

/// Statements are repeated under the write lock, so only this much work is kept for that.
const MAX_STEPS: usize = 1000;
const MAX_INSTRUCTIONS: u64 = 1_000_000;
const MAX_RESULT_BYTES: usize = 16 << 20;
/// The most SQL, parameters and inputs that are kept, for the steps and for the other statements.
const MAX_KEPT_BYTES: usize = 256 << 10;

/// The statements of the open transaction, until it has the write lock.
pub(super) struct History {
    /// BEGIN, and the statements about savepoints before the first write. `None` if there were too
    /// many.
    control: Option<Vec<Box<str>>>,
    control_bytes: usize,
    /// `None` if the transaction has read something that cannot be compared, or too much.
    steps: Option<Vec<Step>>,
    cost: Cost,
}

/// A statement with all that its second run needs.
pub(super) struct Step {
    pub(super) sql: Box<str>,
    pub(super) write: Write,
    pub(super) params: Params,
    pub(super) is_query: bool,
    pub(super) inputs: Inputs,
    pub(super) rowids: Option<Reserved>,
    pub(super) reply: Reply,
}

/// The first run of a statement.
pub(super) struct Run<'a> {
    pub(super) sql: &'a str,
    pub(super) write: Write,
    pub(super) params: ParamsRef<'a>,
    pub(super) is_query: bool,
    pub(super) inputs: Inputs,
    pub(super) rowids: Option<Reserved>,
    pub(super) instructions: u32,
}

/// What a client has learnt from a statement.
#[derive(PartialEq)]
pub(super) enum Reply {
    /// The reply to a query without columns.
    Nothing,
    Rows {
        digest: u64,
        bytes: usize,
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
    hasher: DefaultHasher,
    bytes: usize,
}

#[derive(Clone, Copy, Default)]
struct Cost {
    instructions: u64,
    kept_bytes: usize,
    result_bytes: usize,
}

impl History {
    pub(super) fn new() -> Self {
        Self {
            control: Some(Vec::new()),
            control_bytes: 0,
            steps: Some(Vec::new()),
            cost: Cost::default(),
        }
    }

    /// The statements that open the transaction again; `None` if it cannot be upgraded.
    pub(super) fn control(&self) -> Option<&[Box<str>]> {
        self.control.as_deref()
    }

    /// All that the client has seen; `None` if a second run would not prove it unchanged.
    pub(super) fn steps(&self) -> Option<&[Step]> {
        self.steps.as_deref()
    }

    /// Records a statement before the first write. `rows` is `None` if they cannot be compared.
    pub(super) fn record_read(&mut self, kind: StatementKind, run: Run<'_>, rows: Option<Reply>) {
        use StatementKind::{Begin, Other, Pragma, Release, RollbackTo, Savepoint, Select, Values};
        match (kind, rows) {
            (Begin | Savepoint | Release | RollbackTo, Some(Reply::Nothing)) => {
                self.record_control(run.sql);
            }
            (Pragma, Some(Reply::Nothing)) => {}
            (Select | Values, Some(rows @ Reply::Rows { .. })) => {
                if !self.record_step(run, rows) {
                    self.forget_steps();
                }
            }
            // SQLite may have seen a savepoint in it.
            (Other, Some(Reply::Nothing)) => (self.control, self.steps) = (None, None),
            _ => self.forget_steps(),
        }
    }

    /// Returns false, and changes nothing, if the history has no room for the statement.
    pub(super) fn record_step(&mut self, run: Run<'_>, reply: Reply) -> bool {
        let cost = self.cost.with(&run, &reply);
        let has_room = |steps: &&mut Vec<Step>| cost.is_bounded() && steps.len() < MAX_STEPS;
        let Some(steps) = self.steps.as_mut().filter(has_room) else {
            return false;
        };
        let mut params = Params::new();
        if run.params.values().any(|it| params.push_any(it).is_err()) {
            return false;
        }
        self.cost = cost;
        steps.push(Step {
            sql: run.sql.into(),
            write: run.write,
            params,
            is_query: run.is_query,
            inputs: run.inputs,
            rowids: run.rowids,
            reply,
        });
        true
    }

    /// Returns false if a statement is too large for the history, whatever its result is.
    pub(super) fn has_room_for(&self, sql: &str, params: ParamsRef<'_>) -> bool {
        self.cost.kept_bytes + sql.len() + params.size(1) <= MAX_KEPT_BYTES
    }

    /// From now on, only unchanged pages prove that the reads are still valid.
    pub(super) fn forget_steps(&mut self) {
        self.steps = None;
    }

    fn record_control(&mut self, sql: &str) {
        self.control_bytes += sql.len();
        match &mut self.control {
            Some(control) if self.control_bytes <= MAX_KEPT_BYTES => control.push(sql.into()),
            _ => (self.control, self.steps) = (None, None),
        }
    }
}

impl Cost {
    fn with(mut self, run: &Run<'_>, reply: &Reply) -> Self {
        let rowids = run.rowids.as_ref().map_or(0, |it| size_of_val(it.ids()));
        self.instructions += u64::from(run.instructions);
        self.kept_bytes += run.sql.len() + run.params.size(1) + run.inputs.bytes() + rowids;
        match reply {
            Reply::Rows { bytes, .. } => self.result_bytes += bytes,
            Reply::Failure(failure) => self.kept_bytes += failure.message.len(),
            Reply::Nothing | Reply::Result(_) => {}
        }
        self
    }

    const fn is_bounded(self) -> bool {
        self.instructions <= MAX_INSTRUCTIONS
            && self.kept_bytes <= MAX_KEPT_BYTES
            && self.result_bytes <= MAX_RESULT_BYTES
    }
}

impl Digest {
    /// The key is secret, so nobody can choose two results with the same digest.
    pub(super) fn new(key: &RandomState) -> Self {
        Self {
            hasher: key.build_hasher(),
            bytes: 0,
        }
    }

    pub(super) fn add(&mut self, messages: &[u8]) {
        self.bytes += messages.len();
        // A larger result is never compared.
        if self.bytes <= MAX_RESULT_BYTES {
            self.hasher.write(messages);
        }
    }

    pub(super) fn finish(self) -> Reply {
        Reply::Rows {
            digest: self.hasher.finish(),
            bytes: self.bytes,
        }
    }
}
