//! Proves that our declarations fit the library that is linked.
//!
//! The linker checks only names. So the self-test runs small rafts in memory, and compares what
//! they do with what libdqlite 1.18 does. It covers each field that we read or write, and each
//! method of `private.rs`.
//!
//! The checks go from the harmless to the daring: sizes, numbers, and only then pointers and calls.
//! Each field that is compared has a value that its neighbours lack, so a wrong offset is noticed.
//! A library that differs too much may still end the process here, but never later with data.

use std::cell::{Cell, RefCell};
use std::ffi::c_int;
use std::ops::RangeInclusive;
use std::sync::OnceLock;
use std::time::Duration;

use dqlite_log::message::{AppendResult, Message, RequestVote, VoteResult};
use dqlite_log::snapshot::Description;
use dqlite_log::{Entry, EntryKind, Position};
use dqlite_raft_sys as sys;

use super::callbacks::{Callbacks, RaftState};
use super::loans::{Append, LentMessage, SnapshotRead, SnapshotWrite, WriteResult};
use super::memory::Configuration;
use super::private::decode_header;
use super::{Consensus, Settings, StoredState};
use crate::error::Error;
use crate::status::{Member, Peer, Role};

/// The ids of the tested raft, and of the nodes whose messages the self-test makes up.
const A: u64 = 101;
const B: u64 = 102;
const C: u64 = 103;

const SETTINGS: Settings = Settings {
    heartbeat: Duration::from_millis(70),
    election_timeout: Duration::from_millis(900),
    snapshot_timeout: Duration::from_millis(1100),
    catch_up_rounds: 1,
};
/// The term that the tested raft has stored.
const TERM: u64 = 20;

/// The error names the part of the library that does not fit.
type Check<T = ()> = Result<T, &'static str>;

/// Runs the self-test, unless it has run in this process. The library cannot change meanwhile.
pub(super) fn run_once() -> Result<(), Error> {
    static RESULT: OnceLock<Check> = OnceLock::new();
    RESULT.get_or_init(run).map_err(|misfit| {
        Error::Other(format!(
            "libdqlite {} has {misfit} than this program expects; build it with the locked version",
            sys::VERSION
        ))
    })
}

/// After a misfit the raft is not closed, because no further call can be trusted.
fn run() -> Check {
    let voter = TestNode::new()?;
    check_layout(&voter.raft)?;
    check_messages()?;

    check_start(&voter)?;
    check_election(&voter)?;
    check_progress(&voter)?;
    voter.close()?;

    let stand_by = TestNode::new()?;
    check_votes(&stand_by)?;
    stand_by.close()
}

const fn require(fits: bool, misfit: &'static str) -> Check {
    if fits { Ok(()) } else { Err(misfit) }
}

/// Checks the fields of a raft that has not started. No pointer is followed yet.
fn check_layout(consensus: &Consensus<Recorder>) -> Check {
    let is_intact = consensus.raft.is_intact() && consensus.io.is_intact();
    require(is_intact, "larger structures")?;

    let (raft, io) = (consensus.raft.as_ptr(), consensus.io.as_ptr());
    // SAFETY: memory of our declaration.
    require(unsafe { (*io).data } == raft, "another `raft_io`")?;

    // The lists of members lie between the log and the timeouts. The fields on both sides prove
    // their place, before `check_start` reads them.
    let settings_fit = consensus.read(|raft| {
        let timeouts = [
            raft.election_timeout,
            raft.heartbeat_timeout,
            raft.install_snapshot_timeout,
        ];
        (raft.io, raft.fsm, raft.id) == (io, consensus.fsm.as_ptr(), A)
            && (raft.current_term, raft.voted_for) == (0, 0)
            && !raft.log.is_null()
            && timeouts == [900, 70, 1100]
    });
    require(settings_fit, "another `raft`")?;

    // These fields are still 0. So they get values, which raft's accessors must return.
    let values: (u64, u64, u16) = (0x1111_2222_3333, 0x4444_5555_6666, 0x7777);
    // SAFETY: memory of our declaration. The accessors only return a field, and raft runs nothing
    // else before the old values are back.
    let seen = unsafe {
        let before = ((*raft).commit_index, (*raft).last_applied, (*raft).state);
        ((*raft).commit_index, (*raft).last_applied, (*raft).state) = values;
        let seen = (
            sys::raft_commit_index(raft),
            sys::raft_last_applied(raft),
            sys::raft_state(raft),
        );
        ((*raft).commit_index, (*raft).last_applied, (*raft).state) = before;
        seen
    };
    let expected = (values.0, values.1, c_int::from(values.2));
    require(seen == expected, "another `raft`")
}

/// Starts A with a log that has three lists of members. Raft takes the second one for committed,
/// because a leader appends a list only when the one before is.
fn check_start(node: &TestNode) -> Check {
    let committed = members([Role::Voter, Role::Voter, Role::Spare]);
    let newest = members([Role::Voter, Role::Voter, Role::StandBy]);
    let log = vec![
        members_entry(1, &members([Role::Voter, Role::Spare, Role::Spare])),
        barrier_entry(12),
        members_entry(13, &committed),
        barrier_entry(14),
        members_entry(15, &newest),
        barrier_entry(16),
    ];
    node.start(B, log)?;

    let raft = &node.raft;
    let numbers = [
        raft.term(),
        raft.vote(),
        raft.committed_members_index(),
        raft.uncommitted_members_index(),
        raft.last_stored(),
    ];
    require(numbers == [TERM, B, 3, 5, 6], "another `raft`")?;
    let count = raft.read(|raft| raft.configuration.n);
    require(count == 3, "another `raft_configuration`")?;
    require(raft.members() == newest, "another `raft_server`")?;

    let terms = [2, 6, 7].map(|index| raft.term_of(index));
    require(terms == [Some(12), Some(16), None], "another `logTermOf`")?;
    require(
        raft.committed_members() == Ok(committed),
        "another `membershipFetchLastCommittedConfiguration`",
    )
}

/// A wins a pre-vote, and loses the election. It begins again with a pre-vote, and wins.
fn check_election(node: &TestNode) -> Check {
    let (raft, recorder) = (&node.raft, &node.recorder);
    node.pass_election_timeout();
    raft.tick(recorder);
    node.receive_vote(TERM + 1, true);
    require(
        (raft.state(), raft.term(), raft.vote()) == (RaftState::Candidate, TERM + 1, A),
        "another `raft_request_vote_result`",
    )?;

    let before = raft.has_election_timed_out(recorder);
    node.pass_election_timeout();
    let after = raft.has_election_timed_out(recorder);
    require(!before && after, "another `electionTimerExpired`")?;

    raft.set_election_timeout(SETTINGS.election_timeout * 4);
    raft.reset_election_timer(recorder);
    node.pass_election_timeout();
    let is_longer = !raft.has_election_timed_out(recorder);
    raft.set_election_timeout(SETTINGS.election_timeout);
    require(is_longer, "another `electionResetTimer`")?;

    recorder.states.take();
    recorder.request.take();
    raft.restart_election(recorder);
    let states = recorder.states.take();
    require(
        states.first() == Some(&RaftState::Follower),
        "another `convertToFollower`",
    )?;
    let pre_vote = RequestVote {
        term: TERM + 2,
        candidate: A,
        last: Position { term: 16, index: 6 },
        disrupts_leader: false,
        is_pre_vote: true,
    };
    require(
        states[1..] == [RaftState::Candidate]
            && recorder.request.take() == Some(pre_vote)
            && raft.term() == TERM + 1,
        "another `convertToCandidate`",
    )?;

    node.receive_vote(TERM + 2, true);
    node.receive_vote(TERM + 2, false);
    require(raft.state() == RaftState::Leader, "other elections")
}

/// The leader A hears how far B and C are, and forgets that for B only.
fn check_progress(node: &TestNode) -> Check {
    let raft = &node.raft;
    for (id, last_index) in [(B, 4), (C, 2)] {
        let answer = AppendResult {
            term: raft.term(),
            rejected: 0,
            last_index,
            features: 0,
        };
        raft.deliver(&node.recorder, &peer(id), &Message::AppendResult(answer));
    }
    let confirmed = || [B, C].map(|id| raft.confirmed_index(id));
    require(
        confirmed() == [Some(4), Some(2)],
        "another `progressMatchIndex`",
    )?;

    let before = raft.members();
    raft.forget_progress(B);
    require(
        confirmed() == [Some(0), Some(2)] && raft.members() == before,
        "another `progressRebuildArray`",
    )
}

/// The stand-by A votes only with an overwritten role, and keeps to an overwritten vote.
fn check_votes(node: &TestNode) -> Check {
    let (raft, recorder) = (&node.raft, &node.recorder);
    let list = members([Role::StandBy, Role::Voter, Role::Voter]);
    node.start(0, vec![members_entry(1, &list)])?;

    let request = |candidate, term| RequestVote {
        term,
        candidate,
        last: Position { term: 1, index: 1 },
        disrupts_leader: false,
        is_pre_vote: false,
    };
    let take_answer = || recorder.answer.take().map(|it| (it.term, it.is_granted));
    let ask_as_voter = |candidate, term| {
        raft.deliver_as_voter(recorder, &peer(candidate), request(candidate, term));
        take_answer()
    };

    raft.deliver(recorder, &peer(B), &Message::RequestVote(request(B, TERM)));
    let as_stand_by = take_answer();
    let as_voter = ask_as_voter(B, TERM);
    require(
        [as_stand_by, as_voter] == [Some((TERM, false)), Some((TERM, true))]
            && raft.members() == list,
        "another use of `raft_server.role`",
    )?;

    // B would get the vote if either the old term or the old vote were still in effect.
    let term = TERM + 5;
    raft.overwrite_term_and_vote(term, C);
    let answers = [ask_as_voter(B, term), ask_as_voter(C, term)];
    require(
        answers == [Some((term, false)), Some((term, true))],
        "another use of `raft.current_term` or `raft.voted_for`",
    )
}

/// The library decodes one header of each kind into our declaration of its structure.
fn check_messages() -> Check {
    let all_fit = entries_fit()
        && answer_fits()
        && pre_vote_fits()
        && vote_fits()
        && snapshot_fits()
        && timeout_fits();
    require(all_fit, "another `raft_message` or `uvDecodeMessage`")
}

fn entries_fit() -> bool {
    let entry = |term, size: u64| [term, u64::from(sys::RAFT_COMMAND) | size << 32];
    let words = [&[11, 12, 13, 14, 2][..], &entry(15, 16), &entry(17, 24)].concat();

    // SAFETY: a whole header, and the body of its kind. The list is used only if the fields around
    // it fit.
    unsafe {
        let Some(body) = decode_header(sys::RAFT_IO_APPEND_ENTRIES, &words) else {
            return false;
        };
        let body = body.append_entries;
        let previous = (body.prev_log_index, body.prev_log_term);
        if (body.term, previous, body.leader_commit, body.n_entries) != (11, (12, 13), 14, 2) {
            return false;
        }

        // Only the second entry also proves the size of the structure.
        let second = body.entries.add(1).read();
        sys::raft_free(body.entries.cast());
        (second.term, second.kind, second.buf.len) == (17, sys::RAFT_COMMAND, 24)
    }
}

fn answer_fits() -> bool {
    let words = [11, 12, 13, 14];
    // SAFETY: a whole header, and the body of its kind, which has only numbers.
    unsafe {
        decode_header(sys::RAFT_IO_APPEND_ENTRIES_RESULT, &words).is_some_and(|body| {
            let body = body.append_entries_result;
            [body.term, body.rejected, body.last_log_index, body.features] == words
        })
    }
}

fn pre_vote_fits() -> bool {
    // SAFETY: a whole header, and the body of its kind. The flags are used only if the fields
    // before them fit.
    unsafe {
        decode_header(sys::RAFT_IO_REQUEST_VOTE, &[11, 12, 13, 14, 0b10]).is_some_and(|body| {
            let body = &body.request_vote;
            let last = (body.last_log_index, body.last_log_term);
            (body.term, body.candidate_id, last) == (11, 12, (13, 14))
                && body.pre_vote
                && !body.disrupt_leader
        })
    }
}

fn vote_fits() -> bool {
    // SAFETY: a whole header, and the body of its kind. The flags are used only if the field before
    // them fits.
    unsafe {
        decode_header(sys::RAFT_IO_REQUEST_VOTE_RESULT, &[11, 1, 0]).is_some_and(|body| {
            let body = &body.request_vote_result;
            body.term == 11 && body.vote_granted && !body.pre_vote
        })
    }
}

fn snapshot_fits() -> bool {
    let members = members([Role::Spare, Role::Voter, Role::StandBy]);
    let encoded = dqlite_log::members::encode(&members);
    let mut words = vec![11, 12, 13, 14, encoded.len() as u64];
    for word in encoded.as_chunks().0 {
        words.push(u64::from_le_bytes(*word));
    }
    words.push(15);

    // SAFETY: a whole header, and the body of its kind. The list is used only if the fields around
    // it fit.
    unsafe {
        decode_header(sys::RAFT_IO_INSTALL_SNAPSHOT, &words).is_some_and(|body| {
            let body = body.install_snapshot;
            [body.term, body.last_index, body.last_term, body.conf_index] == [11, 12, 13, 14]
                && (body.conf.n, body.data.len) == (3, 15)
                && Configuration::from_raw(body.conf).members() == members
        })
    }
}

fn timeout_fits() -> bool {
    let words = [11, 12, 13];
    // SAFETY: a whole header, and the body of its kind, which has only numbers.
    unsafe {
        decode_header(sys::RAFT_IO_TIMEOUT_NOW, &words).is_some_and(|body| {
            let body = body.timeout_now;
            [body.term, body.last_log_index, body.last_log_term] == words
        })
    }
}

/// The node A.
struct TestNode {
    raft: Consensus<Recorder>,
    recorder: Recorder,
}

impl TestNode {
    fn new() -> Check<Self> {
        let raft = Consensus::without_self_test(&peer(A), SETTINGS);
        Ok(Self {
            raft: raft.or(Err("another `raft_init`"))?,
            recorder: Recorder::default(),
        })
    }

    fn start(&self, vote: u64, entries: Vec<Entry>) -> Check {
        let stored = StoredState {
            term: TERM,
            vote,
            snapshot: None,
            first_index: 1,
            entries: entries.into_iter(),
        };
        let started = self.raft.start(&self.recorder, stored);
        require(started.is_ok(), "another `raft_start`")
    }

    fn pass_election_timeout(&self) {
        self.recorder.now_ms.update(|now| now + 2000);
    }

    fn receive_vote(&self, term: u64, is_pre_vote: bool) {
        let answer = Message::VoteResult(VoteResult {
            term,
            is_granted: true,
            is_pre_vote: Some(is_pre_vote),
        });
        self.raft.deliver(&self.recorder, &peer(B), &answer);
    }

    fn close(self) -> Check {
        let (raft, recorder) = (&self.raft, &self.recorder);
        require(raft.raft.is_intact(), "larger structures")?;

        raft.close(recorder);
        for message in recorder.messages.take() {
            raft.return_message(recorder, message);
        }
        for append in recorder.appends.take() {
            raft.finish_append(recorder, append, WriteResult::Stored);
        }
        Ok(())
    }
}

/// An owner of raft without disk and network. It only records what raft does.
#[derive(Default)]
struct Recorder {
    now_ms: Cell<u64>,
    /// Each state that raft has entered.
    states: RefCell<Vec<RaftState>>,
    /// The last request for a vote, and the last answer to one.
    request: Cell<Option<RequestVote>>,
    answer: Cell<Option<VoteResult>>,
    messages: RefCell<Vec<LentMessage>>,
    appends: RefCell<Vec<Append>>,
}

impl Callbacks for Recorder {
    fn now_ms(&self) -> u64 {
        self.now_ms.get()
    }

    fn random(&self, range: RangeInclusive<i32>) -> i32 {
        *range.start()
    }

    fn log_loaded(&self) {}

    fn state_changed(&self, _: RaftState, new: RaftState) {
        self.states.borrow_mut().push(new);
    }

    fn store_term(&self, _: u64) -> bool {
        true
    }

    fn store_vote(&self, _: u64) -> bool {
        true
    }

    fn send(&self, _: Peer, message: LentMessage) {
        match *message.message() {
            Message::RequestVote(request) => self.request.set(Some(request)),
            Message::VoteResult(answer) => self.answer.set(Some(answer)),
            _ => {}
        }
        self.messages.borrow_mut().push(message);
    }

    fn append(&self, append: Append) {
        self.appends.borrow_mut().push(append);
    }

    fn truncate(&self, _: u64) {
        unreachable!("the self-test replaces no entry");
    }

    fn write_snapshot(&self, _: Description, _: SnapshotWrite) {
        unreachable!("the self-test has no snapshot");
    }

    fn read_snapshot(&self, _: SnapshotRead) {
        unreachable!("the self-test has no snapshot");
    }

    fn apply(&self, _: &[u8]) -> bool {
        unreachable!("the self-test commits no entry");
    }

    fn restore_snapshot(&self) {
        unreachable!("the self-test has no snapshot");
    }
}

fn peer(id: u64) -> Peer {
    let address = id.to_string();
    Peer { id, address }
}

/// A, B and C with these roles.
fn members(roles: [Role; 3]) -> Vec<Member> {
    let mut members = Vec::new();
    for (id, role) in [A, B, C].into_iter().zip(roles) {
        let address = id.to_string();
        members.push(Member { id, address, role });
    }
    members
}

fn members_entry(term: u64, members: &[Member]) -> Entry {
    Entry {
        term,
        kind: EntryKind::Members,
        data: dqlite_log::members::encode(members),
    }
}

fn barrier_entry(term: u64) -> Entry {
    Entry {
        term,
        kind: EntryKind::Barrier,
        data: vec![0; 8],
    }
}

#[cfg(test)]
mod tests {
    /// The functions that `dqlite-raft-sys` declares as private have names in camel case.
    #[test]
    fn each_private_function_is_called_in_one_file_and_has_a_check() {
        let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
        let read = |path: &str| std::fs::read_to_string(folder.join(path)).unwrap();
        let declarations = read("../dqlite-raft-sys/src/libdqlite.rs");
        let names: Vec<_> = declarations
            .split("pub fn ")
            .skip(1)
            .map(|rest| rest.split_once('(').unwrap().0)
            .filter(|name| !name.starts_with("raft_"))
            .collect();
        assert!(names.contains(&"logTermOf"), "{names:?}");

        let self_test = read("src/libdqlite/self_test.rs");
        for name in &names {
            assert!(self_test.contains(&format!("`{name}`\"")), "{name}");
        }
        for file in std::fs::read_dir(folder.join("src/libdqlite")).unwrap() {
            let path = file.unwrap().path();
            let source = std::fs::read_to_string(&path).unwrap();
            for name in &names {
                let is_called = source.contains(&format!("sys::{name}("));
                assert_eq!(is_called, path.ends_with("private.rs"), "{name}, {path:?}");
            }
        }
    }
}
