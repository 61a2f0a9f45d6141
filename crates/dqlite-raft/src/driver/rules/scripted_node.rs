//! One real driver and raft, without threads. A test plays all other nodes, the clock and the disk.

use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use dqlite_log::message::{
    AppendEntries, AppendResult, Decoder, Frame, Message, RequestVote, VoteResult,
};
use dqlite_log::{Entry, EntryKind, Position, SimulatedDirectory, Writer};
use parking_lot::Mutex;

use crate::compaction::{Compaction, Expansion};
use crate::disk_writes::DiskFitness;
use crate::driver::{Call, Driver, Parts, SendQueue};
use crate::error::Error;
use crate::interface::{
    Change, Config, Content, Differences, Done, Host, Snapshot, SnapshotTicket, StateMachine,
    WholeEntries,
};
use crate::status::{Member, Peer, Role, State, Status, Topology};
use crate::stream::Stream;

pub(crate) const A: u64 = 1;
pub(crate) const B: u64 = 2;
pub(crate) const C: u64 = 3;
pub(crate) const VOTERS: [Role; 3] = [Role::Voter; 3];

pub(crate) const HEARTBEAT: Duration = Duration::from_millis(100);
pub(crate) const TIMEOUT: Duration = Duration::from_secs(1);
/// The entry with the members, which each node has at its start. Its stored term is 1, too.
pub(crate) const FIRST: Position = Position { term: 1, index: 1 };
/// What the host makes of each entry with differences of term 2.
pub(crate) const SUBSTITUTE: [u8; 16] = [5; 16];

pub(crate) struct ScriptedNode {
    pub(crate) driver: Driver,
    writer: Writer,
    pub(crate) disk: SimulatedDirectory,
    host: Arc<ScriptedHost>,
    machine: Arc<ScriptedMachine>,
    /// While these are true, writes of the log and of own snapshots do not begin.
    pub(crate) holds_writes: bool,
    pub(crate) holds_snapshots: bool,
    /// While this is `Some`, all messages wait in it.
    pub(crate) stalled_stream: Option<SendQueue>,
    /// The messages that the test has not looked at, with their recipients.
    sent: Vec<(u64, Frame)>,
}

impl ScriptedNode {
    /// Starts one of A, B and C, which have these roles.
    pub(crate) fn start(own: u64, roles: &[Role]) -> Self {
        let mut members = Vec::new();
        for (id, role) in (A..).zip(roles.iter().copied()) {
            let address = peer(id).address;
            members.push(Member { id, address, role });
        }
        let disk = SimulatedDirectory::new(0);
        let empty = dqlite_log::load(&disk, &|_, _| Ok(())).unwrap();
        empty.force_members(&disk, &members).unwrap();
        Self::start_on(own, disk)
    }

    /// Kills the node, and starts it again on its disk.
    pub(crate) fn restart(self, own: u64) -> Self {
        let disk = self.disk.clone();
        drop(self);
        Self::start_on(own, disk)
    }

    fn start_on(own: u64, disk: SimulatedDirectory) -> Self {
        let host = Arc::new(ScriptedHost::new());
        let machine = Arc::new(ScriptedMachine::default());
        let parts = Parts {
            config: config(own),
            machine: Arc::clone(&machine) as _,
            host: Arc::clone(&host) as _,
            shared: Arc::default(),
        };
        let random = fastrand::Rng::with_seed(0);
        let (driver, writer) = Driver::start(parts, Arc::new(disk.clone()), random).unwrap();

        let mut node = Self {
            driver,
            writer,
            disk,
            host,
            machine,
            holds_writes: false,
            holds_snapshots: false,
            stalled_stream: None,
            sent: Vec::new(),
        };
        node.settle();
        node
    }

    /// A, which leads in term 2. B has confirmed entry 2, the barrier of that term.
    pub(crate) fn leader(roles: &[Role]) -> Self {
        let mut node = Self::start(A, roles);
        node.win_election();
        node.receive_confirmation(B, 2);
        assert_eq!(node.status().state, State::Leader);
        node.sent.clear();
        node
    }

    /// Lets the node time out, and gives it the pre-vote and the vote of B.
    pub(crate) fn win_election(&mut self) {
        self.time_out();
        let term = self.status().term + 1;
        self.receive_vote(B, term, true);
        self.receive_vote(B, term, false);
    }

    pub(crate) fn status(&self) -> Status {
        self.driver.shared.status()
    }

    pub(crate) fn log_end(&self) -> Position {
        let index = self.driver.raft.last_index();
        let term = self.driver.raft.term_of(index).unwrap();
        Position { term, index }
    }

    /// Lets the node hold, grant and inherit read permits from now on.
    pub(crate) fn with_permits(self) -> Self {
        self.machine.knows_permits.store(true, Ordering::Relaxed);
        self
    }

    pub(crate) fn set_disk_fitness(&self, fitness: DiskFitness) {
        *self.host.fitness.lock() = fitness;
    }

    /// Leaves no space for the next append, not even in an open segment.
    pub(crate) fn fill_disk(&mut self) {
        self.writer.close_segment().unwrap();
        self.disk.set_capacity(Some(self.disk.used_bytes()));
    }

    /// Lets time pass on all clocks, without a tick.
    pub(crate) fn wait(&self, time: Duration) {
        *self.host.elapsed.lock() += time;
    }

    /// Lets only raft's clock skip, as the failure detector does.
    pub(crate) fn skip(&self, time: Duration) {
        *self.host.skipped.lock() += time;
    }

    pub(crate) fn tick_after(&mut self, time: Duration) {
        self.wait(time);
        self.driver.tick();
        self.settle();
    }

    /// Lets the longest election timeout, and each promise, pass.
    pub(crate) fn time_out(&mut self) {
        self.tick_after(2 * TIMEOUT);
    }

    pub(crate) fn change(&mut self, change: Change) -> mpsc::Receiver<Result<(), Error>> {
        let (sender, result) = mpsc::channel();
        let done = Box::new(move |result| drop(sender.send(result)));
        self.driver.shared.post(Call::Change(change, done));
        self.settle();
        result
    }

    pub(crate) fn append_barrier(&mut self) {
        self.driver.shared.post(Call::Barrier(Box::new(drop)));
        self.settle();
    }

    /// Proposes an entry, with differences if the driver allows them. Returns what it has said.
    pub(crate) fn propose(&mut self) -> Differences {
        *self.machine.proposal.lock() = Proposal::Waiting;
        self.settle();
        match *self.machine.proposal.lock() {
            Proposal::Taken(differences) => differences,
            _ => panic!("the node proposes nothing"),
        }
    }

    pub(crate) fn receive(&mut self, sender: u64, message: &Message<'_>) {
        let mut bytes = message.encode_header();
        bytes.extend(message.data().concat());
        self.driver.receive(&peer(sender), decode(&bytes));
        self.settle();
    }

    /// The leader of this term sends this many entries of its term; a heartbeat if they are 0.
    pub(crate) fn receive_entries(
        &mut self,
        (sender, term): (u64, u64),
        previous: Position,
        count: usize,
        committed: u64,
    ) {
        let entry = Entry {
            term,
            kind: EntryKind::Command,
            data: &[0; 8][..],
        };
        let message = AppendEntries {
            term,
            previous,
            committed,
            entries: vec![entry; count],
        };
        self.receive(sender, &Message::AppendEntries(message));
    }

    pub(crate) fn receive_vote(&mut self, sender: u64, term: u64, is_pre_vote: bool) {
        let vote = VoteResult {
            term,
            is_granted: true,
            is_pre_vote: Some(is_pre_vote),
        };
        self.receive(sender, &Message::VoteResult(vote));
    }

    /// A follower without any feature has stored the log up to this index.
    pub(crate) fn receive_confirmation(&mut self, sender: u64, last_index: u64) {
        self.receive_answer(sender, 0, last_index, 0);
    }

    pub(crate) fn receive_answer(
        &mut self,
        sender: u64,
        rejected: u64,
        last_index: u64,
        features: u64,
    ) {
        let answer = AppendResult {
            term: self.status().term,
            rejected,
            last_index,
            features,
        };
        self.receive(sender, &Message::AppendResult(answer));
    }

    /// The request of a candidate whose log is as long as that of this node.
    pub(crate) fn candidate(&self, candidate: u64, term: u64) -> RequestVote {
        RequestVote {
            term,
            candidate,
            last: self.log_end(),
            disrupts_leader: false,
            is_pre_vote: false,
        }
    }

    /// Returns the answer of this node, if it gives one.
    pub(crate) fn ask(&mut self, request: RequestVote) -> Option<VoteResult> {
        self.sent.clear();
        self.receive(request.candidate, &Message::RequestVote(request));
        self.last_sent(request.candidate, |message| match message {
            Message::VoteResult(answer) => Some(answer),
            _ => None,
        })
    }

    pub(crate) fn grants(&mut self, request: RequestVote) -> bool {
        self.ask(request).is_some_and(|answer| answer.is_granted)
    }

    pub(crate) fn last_vote_request(&mut self, recipient: u64) -> Option<RequestVote> {
        self.last_sent(recipient, |message| match message {
            Message::RequestVote(request) => Some(request),
            _ => None,
        })
    }

    pub(crate) fn last_answer(&mut self, recipient: u64) -> Option<AppendResult> {
        self.last_sent(recipient, |message| match message {
            Message::AppendResult(answer) => Some(answer),
            _ => None,
        })
    }

    /// The index before the entries of the last such message, and their number.
    pub(crate) fn last_entries(&mut self, recipient: u64) -> Option<(u64, usize)> {
        self.last_sent(recipient, |message| match message {
            Message::AppendEntries(it) => Some((it.previous.index, it.entries.len())),
            _ => None,
        })
    }

    /// The data of the last entry that the recipient has got.
    pub(crate) fn last_data(&mut self, recipient: u64) -> Option<Vec<u8>> {
        self.last_sent(recipient, |message| match message {
            Message::AppendEntries(it) => Some(it.entries.last()?.data.to_vec()),
            _ => None,
        })
    }

    /// The last entry in the last snapshot that the recipient was offered.
    pub(crate) fn last_offer(&mut self, recipient: u64) -> Option<u64> {
        self.last_sent(recipient, |message| match message {
            Message::InstallSnapshot(header, _) => Some(header.snapshot.last.index),
            _ => None,
        })
    }

    /// Does all that follows from the last event, except what the test holds back.
    pub(crate) fn settle(&mut self) {
        loop {
            self.driver.settle();
            self.send_messages();

            if !self.holds_writes
                && let Some(write) = self.driver.begin_write()
            {
                self.driver.end_write(write.run(&mut self.writer));
            } else if !self.holds_snapshots
                && let Some(job) = self.driver.take_snapshot_job()
            {
                self.driver.shared.post(Call::SnapshotWritten(job.write()));
            } else {
                return;
            }
        }
    }

    fn send_messages(&mut self) {
        for (recipient, message) in self.driver.take_messages() {
            if let Some(stalled) = &mut self.stalled_stream {
                stalled.push(message);
                continue;
            }

            let (mut queue, mut bytes) = (SendQueue::default(), Vec::new());
            queue.push(message);
            queue.write(&self.driver, &mut bytes).unwrap();
            self.sent.push((recipient.id, decode(&bytes)));
        }
    }

    /// The last message of some kind since the last look. Forgets all messages.
    pub(crate) fn last_sent<T>(
        &mut self,
        recipient: u64,
        select: impl Fn(Message<'_>) -> Option<T>,
    ) -> Option<T> {
        let sent = std::mem::take(&mut self.sent);
        let frames = sent.iter().rev().filter(|(id, _)| *id == recipient);
        frames
            .map(|(_, frame)| frame.message().unwrap())
            .find_map(select)
    }
}

fn peer(id: u64) -> Peer {
    let address = id.to_string();
    Peer { id, address }
}

fn config(own: u64) -> Config {
    Config {
        own: peer(own),
        directory: PathBuf::new(),
        bootstrap: false,
        heartbeat: HEARTBEAT,
        election_timeout: TIMEOUT,
        compress_snapshots: false,
        segment_bytes: 64 << 10,
        // A message has one entry, unless a rule demands more.
        message_bytes: 8,
    }
}

fn decode(mut bytes: &[u8]) -> Frame {
    let mut decoder = Decoder::new(|size| vec![0; size]);
    loop {
        if let Some(frame) = decoder.read(&mut bytes).unwrap() {
            return frame;
        }
    }
}

struct ScriptedHost {
    started: Instant,
    elapsed: Mutex<Duration>,
    skipped: Mutex<Duration>,
    fitness: Mutex<DiskFitness>,
}

impl ScriptedHost {
    fn new() -> Self {
        Self {
            started: Instant::now(),
            elapsed: Mutex::default(),
            skipped: Mutex::default(),
            fitness: Mutex::new(DiskFitness::Sound),
        }
    }
}

impl Host for ScriptedHost {
    fn now(&self) -> Duration {
        self.boot_time() + *self.skipped.lock()
    }

    fn boot_time(&self) -> Duration {
        Duration::from_hours(1) + *self.elapsed.lock()
    }

    fn instant(&self) -> Instant {
        self.started + *self.elapsed.lock()
    }

    fn connect(&self, _: &Peer, _: Done<io::Result<Box<dyn Stream>>>) {
        unreachable!("only the event loop opens streams");
    }

    fn fetch(&self, _: &Peer, _: SnapshotTicket, done: Done<io::Result<Arc<dyn Snapshot>>>) {
        done(Ok(Arc::new(Stateless)));
    }

    fn expand(&self, _: u64, indexes: RangeInclusive<u64>, done: Done<io::Result<WholeEntries>>) {
        let substitute = Entry {
            term: 2,
            kind: EntryKind::Command,
            data: SUBSTITUTE.to_vec(),
        };
        done(Ok(indexes.map(|it| (it, substitute.clone())).collect()));
    }

    fn has_room(&self, _: u64) -> bool {
        true
    }

    fn disk(&self) -> DiskFitness {
        *self.fitness.lock()
    }

    fn topology_changed(&self, _: &Topology) {}

    fn heard_from(&self, _: u64) {}

    fn sending_large_message(&self, _: u64, _: bool) {}

    fn cannot_catch_up(&self, _: &Peer, _: u64) {}

    fn failed(&self, _: Error) {}
}

/// A state machine that accepts each entry. A snapshot is due after six entries.
#[derive(Default)]
struct ScriptedMachine {
    proposal: Mutex<Proposal>,
    knows_permits: AtomicBool,
}

#[derive(Default)]
enum Proposal {
    #[default]
    None,
    Waiting,
    Taken(Differences),
}

/// The snapshot of that machine.
struct Stateless;

const ENTRY_WITH_DIFFERENCES: [u8; 8] = [0xd1; 8];

impl StateMachine for ScriptedMachine {
    fn lead(&self) {}

    fn follow(&self) {}

    fn next_entry(&self, members: Differences) -> Option<Box<dyn Content>> {
        let mut proposal = self.proposal.lock();
        if !matches!(*proposal, Proposal::Waiting) {
            return None;
        }

        *proposal = Proposal::Taken(members);
        Some(Box::new(match members {
            Differences::Wanted => ENTRY_WITH_DIFFERENCES.to_vec(),
            _ => vec![0; 8],
        }))
    }

    fn differences(&self) -> Differences {
        Differences::Wanted
    }

    fn expanded_bytes(&self, entry: &[u8]) -> Option<u64> {
        (entry == ENTRY_WITH_DIFFERENCES).then_some(8)
    }

    fn check(&self, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn knows_permits(&self) -> bool {
        self.knows_permits.load(Ordering::Relaxed)
    }

    fn apply(&self, _: u64, _: &[u8]) -> io::Result<Expansion> {
        Ok(Expansion::default())
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        Arc::new(Stateless)
    }

    fn read_snapshot(&self, _: &mut dyn Read) -> io::Result<Arc<dyn Snapshot>> {
        Ok(Arc::new(Stateless))
    }

    fn compaction(&self) -> Compaction {
        Compaction {
            after_entries: 6,
            after_bytes: u64::MAX,
            after_backlog_bytes: u64::MAX,
            after_pages: u64::MAX,
            keep_entries: 1,
            keep_bytes: u64::MAX,
            fallback_bytes: u64::MAX,
            pause_bytes: u64::MAX,
            pause_backlog_bytes: u64::MAX,
        }
    }
}

impl Content for Stateless {
    fn size(&self) -> u64 {
        8
    }

    fn write_to(&self, output: &mut dyn io::Write) -> io::Result<()> {
        output.write_all(&[1; 8])
    }
}

impl Snapshot for Stateless {
    fn install(&self) {}
}
