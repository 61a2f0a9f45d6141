//! Statement plans and requests.

use dqlite_proto::outcome::Effect;
use dqlite_proto::{Limits, Request, RequestKind, ServerClass, Session};

use super::plan::Route;
use super::*;
use crate::params;
use crate::statement::prepared_cache::Cache;
use crate::statement::transaction_state::TransactionState;

/// The type of the first request.
fn route(sql: &str, class: ServerClass, state: TransactionState) -> Result<RequestKind> {
    let plan = Plan::new(sql, (), state, Some(class))?;
    let plan = plan.for_session(&Session::new(Limits::default()), &mut Cache::new(0));
    Ok(match plan.route {
        Route::Text | Route::TextAndPrepare => plan.statement.request(None, &plan.params).kind(),
        Route::Prepare { .. } => RequestKind::PREPARE,
        Route::Run(id) => plan.statement.request(Some(id), &plan.params).kind(),
    })
}

#[test]
fn statements_use_supported_requests() {
    for (sql, kind) in [
        ("INSERT INTO t VALUES (1)", RequestKind::EXEC_SQL),
        ("CREATE TABLE t (n)", RequestKind::EXEC_SQL),
        ("BEGIN", RequestKind::EXEC_SQL),
        ("SELECT 1", RequestKind::QUERY_SQL),
        (
            "WITH a AS (SELECT 1) SELECT * FROM a",
            RequestKind::QUERY_SQL,
        ),
        ("VALUES (1)", RequestKind::QUERY_SQL),
        ("EXPLAIN SELECT 1", RequestKind::QUERY_SQL),
        ("PRAGMA user_version", RequestKind::QUERY_SQL),
        ("PRAGMA optimize", RequestKind::EXEC_SQL),
        ("DELETE FROM t RETURNING n", RequestKind::PREPARE),
    ] {
        assert_eq!(
            route(sql, ServerClass::D, TransactionState::None).unwrap(),
            kind,
            "{sql}"
        );
    }
}

#[test]
fn dangerous_statements_are_rejected_on_old_servers() {
    let refused = |sql, class, state| route(sql, class, state).is_err();
    let returning = "DELETE FROM t RETURNING n";
    assert!(refused(returning, ServerClass::A, TransactionState::None));
    assert!(refused(returning, ServerClass::C, TransactionState::None));
    assert!(refused(returning, ServerClass::C, TransactionState::Open));
    assert!(!refused(returning, ServerClass::A, TransactionState::Open));
    for sql in [
        "ATTACH 'x' AS y",
        "PRAGMA journal_mode=DELETE",
        "PRAGMA wal_checkpoint",
    ] {
        assert!(
            refused(sql, ServerClass::A, TransactionState::None),
            "{sql}"
        );
        assert!(
            !refused(sql, ServerClass::D, TransactionState::None),
            "{sql}"
        );
    }
    assert!(
        Plan::new(returning, (), TransactionState::None, None).is_err(),
        "unknown counts as old"
    );
}

#[test]
fn statement_effect_is_classified() {
    let effect = |sql| {
        Plan::new(sql, (), TransactionState::None, None)
            .unwrap()
            .call
            .effect
    };
    assert_eq!(effect("SELECT 1"), Effect::Read);
    assert_eq!(effect("BEGIN IMMEDIATE"), Effect::Read);
    assert_eq!(effect("COMMIT"), Effect::Commit);
    assert_eq!(effect("END"), Effect::Commit);
    assert_eq!(effect("PRAGMA user_version = 3"), Effect::Write);
    assert_eq!(effect("frobnicate"), Effect::Write);
}

#[test]
fn parameter_limit_depends_on_server() {
    let sql = format!("SELECT {}", vec!["?"; 300].join(","));
    let values = vec![1; 300];
    let send = |class| {
        let mut session = Session::new(Limits::default());
        session.assume(class);
        session.queue(&Request::open("app")).unwrap();
        let plan = Plan::new(&sql, values.as_slice(), TransactionState::None, Some(class)).unwrap();
        plan.start(&mut session, "h:1").map(|_| ())
    };
    assert!(send(ServerClass::A).is_err());
    assert!(send(ServerClass::B).is_ok());
    assert!(Plan::new("SELECT ?", params![1, 2], TransactionState::None, None).is_err());
}
