//! Queries of a follower that has received entries, and has not applied them.

use std::sync::atomic::Ordering;
use std::task::Waker;

use dqlite_store::{Access, Doubts, Trial};

use crate::node::{Client, NAME, Node, Rows, TIMEOUT};

const SCHEMA: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, flag, filler);
    CREATE TABLE other(a);
    CREATE VIRTUAL TABLE texts USING fts5(body);
    INSERT INTO t VALUES (1, 0, NULL), (1000, 0, NULL);
    INSERT INTO texts VALUES ('old')";
const FLAG: &str = "SELECT flag FROM t WHERE id = 1000";
const SET_FLAG: &str = "UPDATE t SET flag = 1 WHERE id = 1000";
const SET_NEIGHBOUR: &str = "UPDATE t SET flag = flag + 1 WHERE id = 1";

/// A leader, and a follower with a reader.
struct Pair {
    leader: Node,
    follower: Node,
    reader: Client,
    applied: u64,
    received: u64,
}

impl Pair {
    /// The follower has applied the schema.
    fn new(has_differences: bool) -> Self {
        let (leader, follower) = (Node::leader(), Node::follower());
        (leader.raft.writes_differences).store(has_differences, Ordering::SeqCst);

        let mut pair = Self {
            reader: follower.open(NAME, Access::Fresh, TIMEOUT),
            leader,
            follower,
            applied: 0,
            received: 0,
        };
        pair.write(SCHEMA);
        pair.apply_until(pair.received);
        pair
    }

    fn of_both_forms() -> [Self; 2] {
        [false, true].map(Self::new)
    }

    /// The follower only receives the entries of the script.
    fn write(&mut self, script: &str) {
        let writer = self.leader.writer();
        for statement in script.split(';') {
            writer.run(statement).unwrap();
        }

        for (index, entry) in (1..).zip(self.leader.log()) {
            if index > self.received {
                self.follower.store.announced().add(index, Some(&entry));
                self.received = index;
            }
        }
    }

    fn apply_until(&mut self, last: u64) {
        let store = &self.follower.store;
        for (index, entry) in (1..=last).zip(self.leader.log()) {
            if index > self.applied {
                let apply = || store.apply(&entry).unwrap();
                store.announced().resolve(index, apply);
                self.applied = index;
            }
        }
    }

    fn doubts(&self) -> Doubts {
        self.reader.connection.doubts(self.applied, self.received)
    }

    fn trial(&self) -> Trial {
        match self.doubts() {
            Doubts::Trial(trial) => trial,
            other => panic!("no trial: {other:?}"),
        }
    }

    /// The result of a trial, and the number of its runs.
    fn try_query(&self, trial: &Trial, sql: &str) -> (Option<Rows>, u32) {
        let mut runs = 0;
        let result = self.reader.connection.try_query(trial, || {
            runs += 1;
            self.reader.step(sql).ok()
        });
        (result, runs)
    }

    fn must_wait_for(&self) -> u64 {
        match self.doubts() {
            Doubts::Wait(index) => index,
            other => panic!("no wait: {other:?}"),
        }
    }
}

fn number(value: i64) -> Rows {
    vec![vec![value.into()]]
}

#[test]
fn query_runs_once_beside_other_pages_twice_beside_other_rows_and_waits_for_its_own() {
    for mut pair in Pair::of_both_forms() {
        pair.write("INSERT INTO other VALUES (zeroblob(20000))");
        assert_eq!(pair.try_query(&pair.trial(), FLAG), (Some(number(0)), 1));

        pair.write(SET_NEIGHBOUR);
        assert_eq!(pair.try_query(&pair.trial(), FLAG), (Some(number(0)), 2));

        pair.write(SET_FLAG);
        assert_eq!(pair.try_query(&pair.trial(), FLAG), (None, 3));
        assert_eq!(pair.reader.run(FLAG).unwrap(), number(0));
    }
}

#[test]
fn result_that_a_later_entry_brings_back_is_still_in_doubt() {
    for mut pair in Pair::of_both_forms() {
        pair.write(SET_FLAG);
        pair.write("UPDATE t SET flag = 0");
        assert_eq!(pair.try_query(&pair.trial(), FLAG).0, None);
    }
}

#[test]
fn change_of_a_row_counts_after_an_entry_has_moved_the_row_to_a_new_page() {
    for mut pair in Pair::of_both_forms() {
        pair.write(
            "WITH RECURSIVE n(id) AS (VALUES (2) UNION ALL SELECT id + 1 FROM n WHERE id < 40)
             INSERT INTO t SELECT id, 0, zeroblob(1000) FROM n",
        );
        assert_eq!(pair.try_query(&pair.trial(), FLAG).0, Some(number(0)));

        pair.write(SET_FLAG);
        assert_eq!(pair.try_query(&pair.trial(), FLAG).0, None);
    }
}

#[test]
fn virtual_table_neither_misses_a_preview_nor_keeps_one() {
    const MATCHES: &str = "SELECT count(*) FROM texts('new')";
    for mut pair in Pair::of_both_forms() {
        assert_eq!(pair.reader.run(MATCHES).unwrap(), number(0));

        pair.write("INSERT INTO texts VALUES ('new')");
        assert_eq!(pair.try_query(&pair.trial(), MATCHES), (None, 2));
        assert_eq!(pair.reader.run(MATCHES).unwrap(), number(0));
    }
}

#[test]
fn error_of_a_preview_fails_only_the_trial() {
    const OVERFLOWS: &str = "SELECT abs(flag) FROM t WHERE id = 1000";
    let mut pair = Pair::new(true);
    pair.write("UPDATE t SET flag = -9223372036854775808");

    assert_eq!(pair.try_query(&pair.trial(), OVERFLOWS), (None, 2));
    assert_eq!(pair.reader.run(OVERFLOWS).unwrap(), number(0));
}

#[test]
fn trial_keeps_its_state_while_its_entries_are_applied() {
    let mut pair = Pair::new(true);
    pair.write(SET_NEIGHBOUR);
    pair.write(SET_NEIGHBOUR);
    let trial = pair.trial();

    pair.apply_until(pair.received);
    assert_eq!(pair.try_query(&trial, FLAG), (Some(number(0)), 3));

    let neighbour = "SELECT flag FROM t WHERE id = 1";
    assert_eq!(pair.reader.run(neighbour).unwrap(), number(2));
}

#[test]
fn watch_after_a_trial_misses_no_commit() {
    let mut pair = Pair::new(true);
    let watch = |pair: &Pair| pair.reader.connection.watch(Waker::noop().clone());
    drop(watch(&pair));

    pair.write(SET_NEIGHBOUR);
    assert_eq!(pair.try_query(&pair.trial(), FLAG), (Some(number(0)), 2));

    pair.write(SET_FLAG);
    pair.apply_until(pair.received);
    assert!(watch(&pair).is_none());
}

#[test]
fn read_waits_for_a_new_schema_a_large_entry_and_many_entries() {
    let many = [SET_NEIGHBOUR; 9].join(";");
    for script in [
        "CREATE VIEW v AS SELECT 1",
        "PRAGMA user_version = 7",
        "INSERT INTO other VALUES (zeroblob(257 * 4096))",
        &many,
    ] {
        for mut pair in Pair::of_both_forms() {
            pair.write(script);
            assert_eq!(pair.must_wait_for(), pair.received, "{script}");
        }
    }
}

#[test]
fn entry_of_another_database_or_after_the_arrival_is_not_in_doubt() {
    let mut pair = Pair::new(true);
    pair.write("CREATE VIEW v AS SELECT 1");

    let other = pair.follower.open("other", Access::Fresh, TIMEOUT);
    let doubts = other.connection.doubts(pair.applied, pair.received);
    assert!(matches!(doubts, Doubts::None));

    let earlier = pair.reader.connection.doubts(pair.applied, pair.applied);
    assert!(matches!(earlier, Doubts::None));
}

#[test]
fn read_waits_for_an_entry_that_is_unknown_or_lost() {
    let in_doubt = || {
        let mut pair = Pair::new(true);
        pair.write(SET_NEIGHBOUR);
        pair.write(SET_NEIGHBOUR);
        pair
    };

    let unknown = in_doubt();
    unknown
        .follower
        .store
        .announced()
        .add_unknown(unknown.received);
    assert_eq!(unknown.must_wait_for(), unknown.received);

    // After a failed write, the log gets the first of two reported entries again.
    let lost = in_doubt();
    lost.follower.store.announced().add(lost.applied + 1, None);
    assert_eq!(lost.must_wait_for(), lost.received);
}
