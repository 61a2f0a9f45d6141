//! Error messages, kinds and outcomes.

use super::*;

const WRITE: RequestContext = RequestContext {
    effect: Effect::Write,
    in_transaction: false,
    one_query: false,
};

#[test]
fn error_is_pointer_sized() {
    assert_eq!(size_of::<Error>(), size_of::<usize>());
}

#[test]
fn lost_write_has_unknown_outcome() {
    let error = Error::lost("h:1", Loss::Closed).after_loss(Progress::Sent, WRITE);
    assert_eq!(error.outcome(), Outcome::Unknown);
    assert!(!error.is_retryable());
    assert_eq!(
        error.to_string(),
        "the server h:1 closed the connection; the write may have taken effect: read before \
         repeating it"
    );
}

#[test]
fn unsent_request_is_retryable() {
    let error = Error::lost("h:1", Loss::Closed).after_loss(Progress::Unsent, WRITE);
    assert_eq!(
        (error.outcome(), error.retry()),
        (Outcome::NotSent, Retry::Elsewhere)
    );
    assert!(error.is_retryable());
}

#[test]
fn rejected_write_keeps_server_message() {
    let failure = Failure {
        code: Code::CONSTRAINT_UNIQUE,
        message: "UNIQUE constraint failed: t.id".to_owned(),
    };
    let verdict = outcome::of_failure(&failure, WRITE);
    let error = Error::rejected("h:1", failure, verdict, WRITE);
    assert_eq!(error.code(), Some(Code::CONSTRAINT_UNIQUE));
    assert_eq!(
        (error.outcome(), error.retry()),
        (Outcome::Refused, Retry::No)
    );
    assert!(
        error
            .to_string()
            .starts_with("UNIQUE constraint failed: t.id")
    );
}

#[test]
fn debug_output_is_the_message() {
    let failure = Failure {
        code: Code::CONSTRAINT_UNIQUE,
        message: "UNIQUE constraint failed: t.id".to_owned(),
    };
    let verdict = outcome::of_failure(&failure, WRITE);
    let error = Error::rejected("/run/node.sock", failure, verdict, WRITE);
    let text = "UNIQUE constraint failed: t.id (SQLITE_CONSTRAINT_UNIQUE, 2067), \
                reported by /run/node.sock";
    assert_eq!(format!("{error:?}"), text);
    assert_eq!(error.to_string(), text);
    assert!(format!("{error:#?}").contains("outcome: Refused"));
    assert!(error.is_unique_violation() && error.is_constraint_violation());
    assert!(!error.is_foreign_key_violation() && !error.is_not_null_violation());
    assert_eq!(error.kind().to_string(), "rejected by the server");
}
