//! Hints with which the holder of a lease or a job bounds its own transaction.
//!
//! A holder that freezes inside its transaction would keep the write lock. So the transaction
//! begins with a *guard*, and the holder sends *renewals* on another connection. The node ends the
//! transaction when no renewal arrives for some time. A hint is an SQL comment after the verb, so
//! other servers run the same statements, and ignore it. The node does not report a renewal as a
//! blocked writer.
//!
//! A *takeover* ends the hold of a silent holder. Its hint is a comment at its end. The node
//! refuses it while the renewals of that holder arrive, but do not get the write lock.

use std::time::Duration;

use crate::{ParamsRef, ValueRef};

const GUARD: &str = "UPDATE /* dqlite guard */";
const RENEWALS: [&str; 2] = [
    "UPDATE /* dqlite renewal */",
    "REPLACE /* dqlite renewal */",
];
const TAKEOVER: [&str; 2] = [" /* dqlite takeover ", " */"];

/// Marks a statement that ends the hold of the holder with this id.
pub fn as_takeover(sql: &str, holder: i64) -> String {
    let [before, after] = TAKEOVER;
    format!("{sql}{before}{holder}{after}")
}

/// Returns the id of the former holder if the statement is a takeover.
pub fn takeover(sql: &str) -> Option<i64> {
    let [before, after] = TAKEOVER;
    let (_, holder) = sql.strip_suffix(after)?.rsplit_once(before)?;
    holder.parse().ok()
}

/// Returns the id of the holder and the timeout if the statement is a guard. They are its second
/// and its last parameter; the timeout is in milliseconds.
pub fn guard(sql: &str, params: ParamsRef<'_>) -> Option<(i64, Duration)> {
    let mut values = sql.starts_with(GUARD).then(|| params.values())?;
    let holder = integer(values.nth(1)?)?;
    let millis = u32::try_from(integer(values.last()?)?).ok()?;
    Some((holder, Duration::from_millis(millis.into())))
}

/// Returns the ids of the holders if the statement is a renewal. They are its integer parameters.
pub fn renewal<'a>(
    sql: &str,
    params: ParamsRef<'a>,
) -> Option<impl Iterator<Item = i64> + use<'a>> {
    let is_renewal = RENEWALS.iter().any(|it| sql.starts_with(it));
    is_renewal.then(|| params.values().filter_map(integer))
}

const fn integer(value: ValueRef<'_>) -> Option<i64> {
    match value {
        ValueRef::Integer(number) => Some(number),
        _ => None,
    }
}
