//! PURE: adds the totals that several nodes have for a statement.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use dqlite_proto::activity::StatementInfo;

/// Returns one item for each database and statement. Those with the most time come first.
pub fn sum_statements(of_all_nodes: Vec<StatementInfo>) -> Vec<StatementInfo> {
    let mut sums = BTreeMap::<_, StatementInfo>::new();
    for one in of_all_nodes {
        let add = |sum: &mut StatementInfo| {
            sum.calls = sum.calls.saturating_add(one.calls);
            sum.errors = sum.errors.saturating_add(one.errors);
            sum.rows = sum.rows.saturating_add(one.rows);
            sum.time = sum.time.saturating_add(one.time);
            sum.lock_wait = sum.lock_wait.saturating_add(one.lock_wait);
            sum.conflicts = sum.conflicts.saturating_add(one.conflicts);
            sum.early_locks = sum.early_locks.saturating_add(one.early_locks);
        };
        let key = (one.database.clone(), one.statement.clone());
        sums.entry(key).and_modify(add).or_insert(one);
    }

    let mut sums: Vec<_> = sums.into_values().collect();
    sums.sort_by_key(|it| Reverse(it.time));
    sums
}
