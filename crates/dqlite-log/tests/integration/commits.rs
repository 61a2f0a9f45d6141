//! The history of the commits shows a lost end of the log, and two logs that have diverged.

use dqlite_log::names::COMMITTED;
use dqlite_log::{CommitHistory, Position, Seen};

use crate::damage::{OPEN, appends, assert_refused, changed, files, verdict};
use crate::history::{Files, Step};

/// The history of a log with these entries: a term, and the fingerprint of a write or 0.
fn history(entries: &[(u64, u64)]) -> CommitHistory {
    let mut history = CommitHistory::default();
    for (index, &(term, write)) in (1..).zip(entries) {
        let seen = if write == 0 {
            Seen::NoWrite
        } else {
            Seen::Write
        };
        history.push(Position { term, index }, seen, || write);
    }
    history
}

fn with_commits(mut files: Files, count: usize) -> Files {
    let commits = history(&vec![(1, 0); count]);
    files.insert(COMMITTED.to_owned(), commits.encode());
    files
}

#[test]
fn histories_contradict_each_other_only_if_their_logs_have_diverged() {
    let own = history(&[(1, 0), (2, 0), (2, 7), (2, 8)]);
    let cases: [(&[(u64, u64)], bool); 8] = [
        (&[], false),
        (&[(1, 0), (2, 0)], false),
        (&[(1, 0), (2, 0), (2, 7), (2, 8), (3, 0)], false),
        (&[(1, 0), (2, 0), (2, 7), (3, 0)], true),
        (&[(1, 0), (1, 5)], true),
        (&[(1, 0), (2, 0), (2, 9)], true),
        (&[(1, 0), (2, 0), (2, 0)], true),
        (&[(1, 0), (2, 0), (2, 0), (2, 7)], true),
    ];
    for (entries, has_diverged) in cases {
        let other = history(entries);
        let found = (own.contradicts(&other), other.contradicts(&own));
        assert_eq!(found, (has_diverged, has_diverged), "{entries:?}");
    }
}

#[test]
fn first_write_after_a_snapshot_is_not_taken_for_that_of_its_term() {
    let whole = history(&[(1, 0), (2, 0), (2, 7), (2, 8)]);
    let at = |index| Position { term: 2, index };

    let mut late = history(&[(1, 0), (2, 0)]);
    late.push(at(3), Seen::OnlyPosition, || 0);
    late.push(at(4), Seen::Write, || 8);
    assert!(!late.contradicts(&whole));

    let mut stored = CommitHistory::default();
    stored.copy_up_to(&whole, 2);
    assert_eq!(stored, history(&[(1, 0), (2, 0)]));
}

#[test]
fn term_that_the_recovery_of_libdqlite_writes_contradicts_nothing() {
    let own = history(&[(1, 0), (5, 0), (1, 0), (5, 7)]);
    let recovery = Position { term: 1, index: 3 };
    assert!(!own.excludes(recovery));

    let mut joined = CommitHistory::default();
    joined.push(recovery, Seen::OnlyPosition, || 0);
    assert!(!joined.contradicts(&own));
}

#[test]
fn history_keeps_the_newest_terms_and_any_flipped_bit_voids_it() {
    let entries: Vec<_> = (1..=100).map(|term| (term, term % 3)).collect();
    let history = history(&entries);
    let bytes = history.encode();
    assert_eq!(CommitHistory::decode(&bytes), Some(history));

    for at in 0..bytes.len() {
        let mut bad = bytes.clone();
        bad[at] ^= 1 << (at % 8);
        assert_eq!(CommitHistory::decode(&bad), None, "{at}");
    }
}

#[test]
fn log_that_ends_before_its_commits_is_damaged() {
    let mut closed = with_commits(files(&[appends(2..=4), vec![Step::Restart]].concat()), 4);
    assert_eq!(verdict(&closed), Ok(4));
    closed.retain(|name, _| !name.starts_with("0000000000000002-"));
    assert_refused(&closed, "ends with entry 1, but the entries up to 4");

    let open = with_commits(files(&appends(2..=4)), 4);
    let zeroed = changed(&open, OPEN, |bytes| bytes[8..].fill(0));
    assert_refused(&zeroed, "ends with entry 1, but the entries up to 4");
}

#[test]
fn lost_last_write_passes_for_torn_only_if_it_was_not_committed() {
    let open = files(&appends(2..=3));
    assert_eq!(verdict(&with_commits(open.clone(), 3)), Ok(3));
    assert_refused(&with_commits(open, 4), "ends with entry 3");

    let closed = files(&[appends(2..=3), vec![Step::Restart]].concat());
    assert_refused(&with_commits(closed, 4), "ends with entry 3");
}
