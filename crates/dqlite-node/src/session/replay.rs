//! What a deferred transaction has done before its first write, so that it can be repeated. PURE.

use std::hash::{BuildHasher as _, DefaultHasher, Hasher as _, RandomState};

use dqlite_proto::sql::{self, StatementKind};
use dqlite_proto::{Params, ParamsRef};

/// Queries are repeated under the write lock, so only this much work is kept for that.
const MAX_QUERIES: usize = 1000;
const MAX_INSTRUCTIONS: u64 = 1_000_000;
const MAX_RESULT_BYTES: usize = 16 << 20;
/// The most SQL and parameters that are kept, for the queries and for the other statements.
const MAX_KEPT_BYTES: usize = 256 << 10;

/// The statements of the open transaction, as long as it has only read.
pub(super) struct Replay {
    /// BEGIN and the statements about savepoints. `None` if there were too many.
    control: Option<Vec<Box<str>>>,
    control_bytes: usize,
    /// `None` if the transaction has read something that cannot be compared, or too much.
    queries: Option<Vec<Query>>,
    cost: Cost,
    /// The secret key of the digests: nobody can choose two results with the same one.
    key: RandomState,
}

/// A query with the digest of its result.
pub(super) struct Query {
    pub(super) sql: Box<str>,
    pub(super) params: Params,
    pub(super) digest: u64,
}

#[derive(Default)]
struct Cost {
    instructions: u64,
    kept_bytes: usize,
    result_bytes: usize,
}

/// Hashes the messages of a result, with its columns and the order of its rows.
pub(super) struct Digest {
    hasher: DefaultHasher,
    bytes: usize,
}

/// What a client has observed from a statement.
pub(super) enum Observed {
    /// The statement has succeeded, and has no columns.
    Nothing,
    Rows {
        digest: Digest,
        instructions: u32,
    },
    /// A result that an upgrade cannot compare, such as an error.
    NotRepeatable,
}

impl Replay {
    pub(super) fn new() -> Self {
        Self {
            control: Some(Vec::new()),
            control_bytes: 0,
            queries: Some(Vec::new()),
            cost: Cost::default(),
            key: RandomState::new(),
        }
    }

    /// The statements that open the transaction again; `None` if it cannot be upgraded.
    pub(super) fn control(&self) -> Option<&[Box<str>]> {
        self.control.as_deref()
    }

    /// All that the client has read; `None` if repeating queries would not prove it unchanged.
    pub(super) fn queries(&self) -> Option<&[Query]> {
        self.queries.as_deref()
    }

    pub(super) fn new_digest(&self) -> Digest {
        Digest {
            hasher: self.key.build_hasher(),
            bytes: 0,
        }
    }

    pub(super) fn record(&mut self, sql: &str, params: ParamsRef<'_>, observed: Observed) {
        use StatementKind::{Begin, Pragma, Release, RollbackTo, Savepoint, Select, Values};
        let kind = sql::statements(sql).next().map(|statement| statement.kind);
        match (kind, observed) {
            (Some(Begin | Savepoint | Release | RollbackTo), Observed::Nothing) => {
                self.record_control(sql);
            }
            (Some(Pragma), Observed::Nothing) => {}
            (
                Some(Select | Values),
                Observed::Rows {
                    digest,
                    instructions,
                },
            ) => {
                self.cost.instructions += u64::from(instructions);
                self.record_query(sql, params, &digest);
            }
            // SQLite may have seen a savepoint in it.
            (None | Some(StatementKind::Other), Observed::Nothing) => self.control = None,
            _ => self.queries = None,
        }
    }

    fn record_control(&mut self, sql: &str) {
        self.control_bytes += sql.len();
        match &mut self.control {
            Some(control) if self.control_bytes <= MAX_KEPT_BYTES => control.push(sql.into()),
            _ => (self.control, self.queries) = (None, None),
        }
    }

    fn record_query(&mut self, sql: &str, params: ParamsRef<'_>, digest: &Digest) {
        self.cost.kept_bytes += sql.len() + params.size(1);
        self.cost.result_bytes += digest.bytes;
        let is_bounded = self.cost.is_bounded();
        self.queries = self.queries.take().and_then(|mut queries| {
            (is_bounded && queries.len() < MAX_QUERIES).then_some(())?;
            let mut kept = Params::new();
            params.values().try_for_each(|it| kept.push_any(it)).ok()?;
            queries.push(Query {
                sql: sql.into(),
                params: kept,
                digest: digest.finish(),
            });
            Some(queries)
        });
    }
}

impl Observed {
    /// For a statement with so many columns that has succeeded.
    pub(super) const fn without_digest(columns: usize) -> Self {
        if columns == 0 {
            Self::Nothing
        } else {
            Self::NotRepeatable
        }
    }
}

impl Cost {
    const fn is_bounded(&self) -> bool {
        self.instructions <= MAX_INSTRUCTIONS
            && self.kept_bytes <= MAX_KEPT_BYTES
            && self.result_bytes <= MAX_RESULT_BYTES
    }
}

impl Digest {
    pub(super) fn add(&mut self, messages: &[u8]) {
        self.bytes += messages.len();
        // A larger result is never compared.
        if self.bytes <= MAX_RESULT_BYTES {
            self.hasher.write(messages);
        }
    }

    pub(super) fn finish(&self) -> u64 {
        let mut hasher = self.hasher.clone();
        hasher.write_usize(self.bytes);
        hasher.finish()
    }
}
