//! Checks that transactions which read and append to lists are serializable. No I/O.
//!
//! Each transaction appends its own id, so the final lists show the order of all writes, and each
//! read shows which writes came before it. This gives the dependencies between the transactions.
//! They have a serial order if the dependencies have no cycle. The method is that of Jepsen's Elle.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::checks::Effect;

/// The id of a transaction, which is also the element that it appends.
pub type Id = i64;
/// Lists by their keys. A key without a row has the empty list.
pub type Lists = BTreeMap<Key, Vec<Id>>;

/// The name of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The table that holds it.
    pub table: &'static str,
    /// Its key in that table.
    pub number: i64,
}

/// What the client of a transaction knows about it.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// No other transaction has this id.
    pub id: Id,
    /// What it read before its first write. That is committed data, even if it failed later.
    pub reads: Vec<(Key, Vec<Id>)>,
    /// The lists that it appends to.
    pub appends: BTreeSet<Key>,
    /// What it read after its first write. That counts only if it committed.
    pub later_reads: Vec<(Key, Vec<Id>)>,
    /// Whether it committed.
    pub effect: Effect,
}

/// Why one transaction must come before another.
#[derive(Clone, Copy, Debug)]
enum Dependency {
    /// The other appended the next element.
    WriteWrite(Key),
    /// The other read its element.
    WriteRead(Key),
    /// The other appended the first element that it did not see.
    ReadWrite(Key),
}

/// For each transaction, those that must come before it.
#[derive(Debug, Default)]
struct Graph(BTreeMap<Id, BTreeMap<Id, Dependency>>);

/// Checks the transactions against the lists as they are after all of them.
pub fn check(transactions: &[Transaction], last: &Lists) -> Result<(), String> {
    let committed = committed(transactions, last)?;
    let mut graph = Graph::default();
    for (key, list) in last {
        for (one, next) in list.iter().zip(list.iter().skip(1)) {
            graph.add(*one, *next, Dependency::WriteWrite(*key));
        }
    }
    for transaction in transactions {
        let id = transaction.id;
        let later = transaction.later_reads.iter();
        let later = later.filter(|_| committed.contains(&id));
        for (key, seen) in transaction.reads.iter().chain(later) {
            let list = last.get(key).map_or(&[][..], Vec::as_slice);
            let Some(unseen) = list.strip_prefix(seen.as_slice()) else {
                return Err(format!("lists: {id} read {seen:?} in {key}, now {list:?}"));
            };
            if let Some(writer) = seen.last() {
                graph.add(*writer, id, Dependency::WriteRead(*key));
            }
            if let Some(writer) = unseen.first() {
                graph.add(id, *writer, Dependency::ReadWrite(*key));
            }
        }
    }
    match graph.cycle() {
        Some(cycle) => Err(format!("cycle: {cycle}")),
        None => Ok(()),
    }
}

/// The transactions that took effect. The lists decide about those with an unknown outcome, and
/// must hold all appends of a transaction once, or none.
fn committed(transactions: &[Transaction], last: &Lists) -> Result<BTreeSet<Id>, String> {
    let mut stored: BTreeMap<Id, Vec<Key>> = BTreeMap::new();
    for (key, list) in last {
        for id in list {
            stored.entry(*id).or_default().push(*key);
        }
    }
    let committed = stored.keys().copied().collect();
    for transaction in transactions {
        let (id, effect) = (transaction.id, transaction.effect);
        let keys = stored.remove(&id).unwrap_or_default();
        let is_whole = keys.iter().eq(&transaction.appends);
        let is_possible = match effect {
            Effect::Applied => is_whole,
            Effect::None => keys.is_empty(),
            Effect::Unknown => is_whole || keys.is_empty(),
        };
        if !is_possible {
            return Err(format!(
                "lists: {id}, whose effect was {effect:?}, appended to {:?} and is in {keys:?}",
                transaction.appends
            ));
        }
    }
    match stored.first_key_value() {
        Some((id, _)) => Err(format!("lists: nobody appended {id}")),
        None => Ok(committed),
    }
}

impl Graph {
    fn add(&mut self, before: Id, after: Id, why: Dependency) {
        if before != after {
            self.0.entry(after).or_default().insert(before, why);
        }
    }

    /// Describes one cycle, if there is any.
    fn cycle(mut self) -> Option<String> {
        self.remove_ordered();
        // Each transaction that is left has a predecessor that is left, so a walk returns.
        let mut at = *self.0.first_key_value()?.0;
        let mut walk = Vec::new();
        while let Some(mut predecessors) = self.0.remove(&at) {
            let (before, why) = predecessors.pop_first()?;
            walk.push((at, why));
            at = before;
        }
        let start = walk.iter().position(|(id, _)| *id == at)?;
        let steps = walk[start..].iter().rev();
        let steps: Vec<_> = steps.map(|(id, why)| format!("-{why}-> {id}")).collect();
        Some(format!("{at} {}", steps.join(" ")))
    }

    /// Removes transactions without predecessors, until there are none.
    fn remove_ordered(&mut self) {
        let mut successors: BTreeMap<Id, Vec<Id>> = BTreeMap::new();
        for (after, predecessors) in &self.0 {
            for before in predecessors.keys() {
                successors.entry(*before).or_default().push(*after);
            }
        }
        let first = successors.keys().filter(|id| !self.0.contains_key(id));
        let mut ordered: Vec<Id> = first.copied().collect();
        while let Some(before) = ordered.pop() {
            for after in successors.remove(&before).unwrap_or_default() {
                let predecessors = self.0.entry(after).or_default();
                predecessors.remove(&before);
                if predecessors.is_empty() {
                    self.0.remove(&after);
                    ordered.push(after);
                }
            }
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}[{}]", self.table, self.number)
    }
}

impl fmt::Display for Dependency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WriteWrite(key) => write!(f, "ww {key}"),
            Self::WriteRead(key) => write!(f, "wr {key}"),
            Self::ReadWrite(key) => write!(f, "rw {key}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const X: Key = Key {
        table: "t",
        number: 1,
    };
    const Y: Key = Key { number: 2, ..X };

    fn applied(id: Id, reads: &[(Key, &[Id])], appends: &[Key]) -> Transaction {
        let reads = reads.iter().map(|(key, seen)| (*key, seen.to_vec()));
        Transaction {
            id,
            reads: reads.collect(),
            appends: appends.iter().copied().collect(),
            later_reads: Vec::new(),
            effect: Effect::Applied,
        }
    }

    fn with(effect: Effect, transaction: Transaction) -> Transaction {
        Transaction {
            effect,
            ..transaction
        }
    }

    fn verdict(transactions: &[Transaction], x: &[Id], y: &[Id]) -> String {
        let last = Lists::from([(X, x.to_vec()), (Y, y.to_vec())]);
        check(transactions, &last).err().unwrap_or_default()
    }

    #[test]
    fn stale_read_without_a_cycle_is_serializable() {
        let all = [applied(1, &[], &[X]), applied(2, &[(X, &[])], &[Y])];
        assert_eq!(verdict(&all, &[1], &[2]), "");
    }

    #[test]
    fn lost_update_is_a_cycle() {
        let all = [1, 2].map(|id| applied(id, &[(X, &[])], &[X]));
        let cycle = "cycle: 1 -ww t[1]-> 2 -rw t[1]-> 1";
        assert_eq!(verdict(&all, &[1, 2], &[]), cycle);
    }

    #[test]
    fn write_skew_on_absent_keys_is_a_cycle() {
        let all = [applied(1, &[(Y, &[])], &[X]), applied(2, &[(X, &[])], &[Y])];
        let cycle = "cycle: 1 -rw t[2]-> 2 -rw t[1]-> 1";
        assert_eq!(verdict(&all, &[1], &[2]), cycle);
    }

    #[test]
    fn cycle_is_found_between_ordered_transactions() {
        let all = [
            applied(9, &[], &[X]),
            applied(5, &[(X, &[9])], &[X]),
            applied(6, &[(X, &[9])], &[X]),
            applied(1, &[(X, &[9, 5, 6])], &[Y]),
        ];
        let cycle = "cycle: 6 -rw t[1]-> 5 -ww t[1]-> 6";
        assert_eq!(verdict(&all, &[9, 5, 6], &[1]), cycle);
    }

    #[test]
    fn failed_transaction_must_have_read_one_state_before_its_write() {
        let writer = applied(1, &[], &[X, Y]);
        let torn = with(Effect::None, applied(2, &[(X, &[]), (Y, &[1])], &[X]));
        let cycle = "cycle: 1 -wr t[2]-> 2 -rw t[1]-> 1";
        assert_eq!(verdict(&[writer, torn], &[1], &[1]), cycle);
    }

    #[test]
    fn reads_after_a_write_count_if_the_transaction_committed() {
        let mut unknown = with(Effect::Unknown, applied(2, &[(X, &[])], &[Y]));
        unknown.later_reads.push((X, vec![1]));
        let all = [applied(1, &[], &[X]), unknown];
        assert_eq!(verdict(&all, &[1], &[]), "");
        assert!(verdict(&all, &[1], &[2]).starts_with("cycle: "));
    }

    #[test]
    fn lists_hold_all_appends_of_a_transaction_or_none() {
        let possible = |effect, x: &[Id], y: &[Id]| {
            verdict(&[with(effect, applied(1, &[], &[X, Y]))], x, y).is_empty()
        };
        assert!(possible(Effect::Unknown, &[1], &[1]) && possible(Effect::Unknown, &[], &[]));
        assert!(!possible(Effect::Unknown, &[1], &[]));
        assert!(!possible(Effect::Applied, &[], &[]));
        assert!(!possible(Effect::Applied, &[1, 1], &[1]));
        assert!(!possible(Effect::Applied, &[1, 7], &[1]));
        assert!(!possible(Effect::None, &[1], &[1]));
    }

    #[test]
    fn read_of_an_element_that_never_committed_is_found() {
        let failed = with(Effect::None, applied(1, &[], &[X]));
        let all = [failed, applied(2, &[(X, &[1])], &[Y])];
        assert_eq!(
            verdict(&all, &[], &[2]),
            "lists: 2 read [1] in t[1], now []"
        );
    }
}
