//! What a body can do, judged by its text alone, and the answers that need no stream.

use std::collections::HashMap;

use dqlite_proto::sql::StatementKind;

use crate::baton::{Baton, Contents};
use crate::error::Error;
use crate::json;
use crate::limits::SMALL_BYTES;
use crate::request::{Body, Endpoint, Request, Sql, count_requests};
use crate::statement::{Effect, Statement};

const LONE_PRAGMA: &str = "PRAGMA foreign_keys would end with this request; send it with the \
                           statements that need it, in one script and before its BEGIN; or, for \
                           a migration that rebuilds tables, give all nodes the option \
                           http_drops_keep_rows";

/// The effects of a body. Each fact errs on the safe side, because conditions may skip any step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) may_commit: bool,
    /// The client may believe afterwards that a transaction is open.
    pub(crate) may_end_in_transaction: bool,
    /// The strongest kind of statement.
    pub(crate) reach: Reach,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    /// Queries that leave nothing in their session.
    Queries,
    Changes,
    /// Statements that may begin or end a transaction.
    Transactions,
}

/// What [`Summary::of`] keeps of a statement.
#[derive(Clone, Copy)]
struct Facts {
    effect: Effect,
    /// An EXPLAIN prepares any statement, and so may change the session.
    is_explain: bool,
}

impl Summary {
    pub(crate) fn of(body: &Body) -> Self {
        let contents = body.baton.as_ref().map(Baton::contents);
        let mut walk = Walk {
            summary: Self {
                may_commit: false,
                may_end_in_transaction: contents.is_some_and(Contents::may_have_transaction),
                reach: Reach::Queries,
            },
            is_surely_in_transaction: contents.is_some_and(Contents::has_transaction),
            stored: HashMap::new(),
        };

        for request in &body.requests {
            match request {
                Request::StoreSql(id, text) => {
                    let mut all = facts(text);
                    let only = all.next().filter(|_| all.next().is_none());
                    walk.stored.insert(*id, only);
                }
                // A sequence ends at its first error, so any of its statements may be skipped.
                Request::Sequence(sql) => walk.text(sql, false),
                _ => {}
            }
            for step in request.steps() {
                walk.text(&step.stmt.sql, step.condition.is_none());
            }
        }
        walk.summary
    }
}

struct Walk {
    summary: Summary,
    /// An aborted transaction counts too, because it refuses writes.
    is_surely_in_transaction: bool,
    /// `None` for a text that could be anything.
    stored: HashMap<i32, Option<Facts>>,
}

impl Walk {
    fn text(&mut self, sql: &Sql, is_certain: bool) {
        match sql {
            Sql::Text(text) => facts(text).for_each(|it| self.statement(it, is_certain)),
            Sql::Stored(id) => {
                if let Some(&Some(facts)) = self.stored.get(id) {
                    self.statement(facts, is_certain);
                } else {
                    // Only the leader has the texts of earlier requests.
                    self.summary = Summary {
                        may_commit: true,
                        may_end_in_transaction: true,
                        reach: Reach::Transactions,
                    };
                }
            }
        }
    }

    fn statement(&mut self, facts: Facts, is_certain: bool) {
        let (summary, effect) = (&mut self.summary, facts.effect);
        summary.may_commit |= effect.may_commit(self.is_surely_in_transaction);
        summary.reach = summary.reach.max(match effect {
            Effect::Read if !facts.is_explain => Reach::Queries,
            Effect::Read | Effect::Write => Reach::Changes,
            _ => Reach::Transactions,
        });

        match effect {
            Effect::Begin | Effect::Savepoint => summary.may_end_in_transaction = true,
            Effect::Commit => summary.may_end_in_transaction = false,
            Effect::Rollback => {
                summary.may_end_in_transaction &= !is_certain;
                self.is_surely_in_transaction = false;
            }
            _ => {}
        }
    }
}

fn facts(text: &str) -> impl Iterator<Item = Facts> {
    Statement::all(text).map(|statement| Facts {
        effect: statement.effect(),
        is_explain: statement.kind() == StatementKind::Explain,
    })
}

/// Returns true if a body runs, describes or stores a text with `DROP TABLE`.
pub(crate) fn has_drop_table(body: &Body) -> bool {
    let drops = |text: &str| Statement::all(text).any(|it| it.drops_table());
    let is_drop = |sql: &Sql| matches!(sql, Sql::Text(text) if drops(text));

    body.requests.iter().any(|request| match request {
        Request::StoreSql(_, text) => drops(text),
        Request::Sequence(sql) | Request::Describe(sql) => is_drop(sql),
        _ => request.steps().iter().any(|step| is_drop(&step.stmt.sql)),
    })
}

/// The error for a request that only switches foreign keys off, and closes its stream.
///
/// Its client believes that the setting lasts. To rebuild a table, `drizzle-kit push` then drops
/// the table on another stream, and the cascade deletes the rows of the child tables.
pub(crate) fn lone_pragma(body: &Body) -> Option<Error> {
    let contents = body.baton.as_ref().map(Baton::contents);
    if contents.is_some_and(Contents::may_have_transaction) || !body.closes() {
        return None;
    }

    // Drivers add requests that run nothing, such as `get_autocommit`. Migrations add other
    // PRAGMAs, such as `legacy_alter_table`.
    let mut stored = HashMap::new();
    let mut disables_foreign_keys = false;
    for request in &body.requests {
        let script = match request {
            Request::StoreSql(id, text) => {
                stored.insert(*id, text);
                continue;
            }
            Request::Sequence(sql) => Some(sql),
            _ => None,
        };

        let steps = request.steps().iter().map(|step| &step.stmt.sql);
        for sql in script.into_iter().chain(steps) {
            // A stored text is read only once, because each of many steps may name it.
            let text = match sql {
                Sql::Text(text) => text,
                Sql::Stored(id) => stored.remove(id)?,
            };

            for statement in Statement::all(text) {
                if statement.kind() != StatementKind::Pragma {
                    return None;
                }
                if let Some(are_on) = statement.requested_foreign_keys() {
                    disables_foreign_keys = !are_on;
                }
            }
        }
    }
    disables_foreign_keys.then(|| Error::input(LONE_PRAGMA))
}

/// The answer to a body that may have committed, and whose own answer is lost.
///
/// No node knows its baton. So a client that goes on with its transaction finds it aborted.
pub(crate) fn unknown_outcome(body: &Body, why: &str) -> Vec<u8> {
    let error = Error::unknown_outcome(why);
    let in_transaction = Summary::of(body).may_end_in_transaction;
    let contents = body.baton.as_ref().map(Baton::contents);
    let contents = Contents::of(
        in_transaction,
        contents.is_some_and(Contents::may_have_settings),
    );
    let counters = body.counters.after_unknown_write();
    let baton = Baton::new(contents, counters).filter(|_| !body.closes());

    let mut out = Vec::new();
    if body.endpoint == Endpoint::Cursor {
        json::cursor_head(&mut out, baton.as_ref());
        for step in 0..body.requests[0].steps().len() {
            json::step_error(&mut out, step, &error);
        }
        return out;
    }

    // `@libsql/client` needs one error for a batch. It awaits only the first error of a step, and
    // the other rejected promises would end its process. Python's `libsql` needs errors of steps,
    // because it ignores `get_autocommit` after a failed request. The former sends none.
    let asks_for_state = (body.requests.iter()).any(|it| matches!(it, Request::GetAutocommit));

    json::begin_results(&mut out);
    for (request, closes_next) in body.requests_with_next_close() {
        json::separate(&mut out);
        match request {
            Request::Batch(steps) if asks_for_state => {
                json::begin_response(&mut out, request);
                json::begin_batch(&mut out);
                for _ in steps {
                    json::no_step_result(&mut out);
                }
                json::end_batch(&mut out, &vec![Some(&error); steps.len()]);
                json::end_response(&mut out);
            }
            Request::Execute(_)
            | Request::Batch(_)
            | Request::Sequence(_)
            | Request::Describe(_) => {
                json::failed_request(&mut out, &error);
            }
            _ => {
                json::begin_response(&mut out, request);
                if matches!(request, Request::GetAutocommit) {
                    json::autocommit(&mut out, closes_next || !in_transaction);
                }
                json::end_response(&mut out);
            }
        }
    }
    json::end_results(&mut out, baton.as_ref());
    out
}

/// The answer to a body that is refused as a whole, in a transaction. Its baton stays valid.
///
/// After a 400, Turso's drivers would forget the transaction. A program that catches the error of
/// one bad value would then commit its later statements one by one.
pub(crate) fn refused_in_transaction(
    endpoint: Endpoint,
    body: &[u8],
    baton: &Baton,
    error: &Error,
) -> Vec<u8> {
    let mut out = Vec::new();
    match endpoint {
        Endpoint::Cursor => {
            json::cursor_head(&mut out, Some(baton));
            json::cursor_error(&mut out, error);
        }
        Endpoint::Pipeline => {
            json::begin_results(&mut out);
            // A client that misses a result hides the error behind one of its own.
            for _ in 0..count_requests(body).unwrap_or(1).max(1) {
                json::separate(&mut out);
                json::failed_request(&mut out, error);
                // No budget counts this response.
                if out.len() > SMALL_BYTES {
                    break;
                }
            }
            json::end_results(&mut out, Some(baton));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A `?` before a statement gives it a condition, and `#` stands for a stored text.
    fn summary(baton: Option<&str>, statements: &str) -> Summary {
        let step = |text: &str| match text.strip_prefix('?') {
            Some(sql) => json!({"stmt": {"sql": sql}, "condition": {"type": "is_autocommit"}}),
            None if text == "#" => json!({"stmt": {"sql_id": 1}}),
            None => json!({"stmt": {"sql": text}}),
        };
        let steps: Vec<_> = statements.split("; ").map(step).collect();
        let body = json!({"baton": baton, "batch": {"steps": steps}}).to_string();
        Summary::of(&Body::decode(Endpoint::Cursor, body.as_bytes()).unwrap())
    }

    #[test]
    fn stream_that_closes_after_an_unknown_outcome_has_no_transaction() {
        let script = json!({"type": "sequence", "sql": "SAVEPOINT a; DELETE FROM t; RELEASE a"});
        let body = json!({"requests": [script, {"type": "get_autocommit"}, {"type": "close"}]});
        let body = Body::decode(Endpoint::Pipeline, body.to_string().as_bytes()).unwrap();

        let answer = unknown_outcome(&body, "a test");
        let answer: serde_json::Value = serde_json::from_slice(&answer).unwrap();
        assert_eq!(answer["results"][1]["response"]["is_autocommit"], true);
    }

    #[test]
    fn batch_with_an_unknown_outcome_has_one_error() {
        let step = json!({"stmt": {"sql": "DELETE FROM t"}});
        let body = json!({"requests": [{"type": "batch", "batch": {"steps": [step, step]}}]});
        let body = Body::decode(Endpoint::Pipeline, body.to_string().as_bytes()).unwrap();

        let answer = unknown_outcome(&body, "a test");
        let answer: serde_json::Value = serde_json::from_slice(&answer).unwrap();
        assert_eq!(
            answer["results"][0]["error"]["code"],
            "DQLITE_OUTCOME_UNKNOWN"
        );
    }

    #[test]
    fn batch_with_an_unknown_outcome_has_errors_of_steps_before_get_autocommit() {
        let batch = json!({"type": "batch", "batch": {"steps": [{"stmt": {"sql": "COMMIT"}}]}});
        let body = json!({"requests": [batch, {"type": "get_autocommit"}]});
        let body = Body::decode(Endpoint::Pipeline, body.to_string().as_bytes()).unwrap();

        let answer = unknown_outcome(&body, "a test");
        let answer: serde_json::Value = serde_json::from_slice(&answer).unwrap();
        let errors = &answer["results"][0]["response"]["result"]["step_errors"];
        assert_eq!(errors[0]["code"], "DQLITE_OUTCOME_UNKNOWN");
    }

    #[test]
    fn commits_and_open_transactions_are_assumed_in_doubt() {
        let (open, undecided) = (Some("t.x"), Some("c.x"));
        for (baton, statements, may_commit, may_end_in_transaction) in [
            (None, "SELECT 1; PRAGMA table_info(t)", false, false),
            (None, "WITH a AS (SELECT 1) DELETE FROM t", true, false),
            (None, "PRAGMA user_version = 1", true, false),
            (None, "BEGIN; SELECT 1", false, true),
            (
                None,
                "BEGIN; DELETE FROM t; ?COMMIT; ?ROLLBACK",
                true,
                false,
            ),
            (None, "BEGIN; DELETE FROM t; ?ROLLBACK", true, true),
            (open, "DELETE FROM t", false, true),
            (open, "ROLLBACK", false, false),
            (open, "?ROLLBACK; DELETE FROM t", true, true),
            (open, "RELEASE a", true, true),
            (open, "END", true, false),
            (open, "#", true, true),
            (undecided, "DELETE FROM t", true, true),
        ] {
            let found = summary(baton, statements);
            assert_eq!(
                (found.may_commit, found.may_end_in_transaction),
                (may_commit, may_end_in_transaction),
                "{baton:?} {statements}"
            );
        }
    }
}
