//! Short runs in which leaders end while a few clients write and read.
//!
//! ```text
//! client ── bytes ──► session ──► gate ──► store ──► raft
//!   └── after a lost reply ──► session of the next leader ──► receipts
//! ```
//!
//! | real | simulated |
//! |---|---|
//! | the protocol, `Session`, and the `Decider` with both policies | the sockets and the clock |
//! | trailers, the table of receipts, and who may answer | the session, and its reply |
//! | the state of the gate, and the read state of a connection | the threads that wait there |
//!
//! Most [`mishaps`] strike while a commit is under way. The run panics unless all this is true:
//!
//! - No write is lost or doubled, each reply is that of its commit, and each refusal stays true.
//! - An outcome is unknown only for a reason that [`client`] lists.
//! - No transaction writes when a drain has ended in time, and each gate opens again.
//! - A reader keeps its state on a former leader, and gets no new one there.
//! - A transaction that moves from the near node writes only on the state that it has read.
//! - No statement of a lost transaction runs, even if the program ignores the error.

mod client;
mod connection;
mod handover;
mod mishaps;
mod near;
mod program;
mod session;
mod wire;

use std::collections::BTreeMap;
use std::time::Duration;

use dqlite_log::{Member, Role};
use dqlite_raft::State;
use dqlite_store::Access;

use self::client::Client;
pub(super) use self::client::ClientEvent;
use self::session::Host;
pub(super) use self::wire::Input;
use super::clients::{all_rows, open};
use super::history::DATABASES;
use super::scenario::{SERVERS, Versions};
use super::server::Duty;
use super::{Phase, World};

const CLIENTS: usize = 3;
const CALLS_OF_A_CLIENT: u32 = 3;
const MAX_MISHAPS: u32 = 3;
/// The time for each commit of the run's own statements.
const SETUP_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const FOR_EVER: Duration = Duration::from_hours(1);

const DATABASE: &str = DATABASES[0];
const CREATE: &str = "CREATE TABLE IF NOT EXISTS log (number INTEGER PRIMARY KEY, value)";

/// How often each case has occurred.
pub(super) type Cases = BTreeMap<&'static str, u64>;
/// The values by the numbers of their rows.
type Rows = BTreeMap<i64, i64>;

/// The clients and sessions of a short run. Other runs have none.
#[derive(Default)]
pub(super) struct Failovers {
    /// A client is absent while it runs.
    clients: Vec<Option<Client>>,
    /// These belong to the process of the server with the same number.
    hosts: [Host; SERVERS],
    /// The id of the cluster. A restored cluster has a new one.
    cluster: u64,
    /// The rows from which a cluster is being made. No client connects meanwhile.
    backup: Option<Rows>,
    mishaps_left: u32,
    /// The last number that a link or a value has got.
    last_number: u64,
    cases: Cases,
}

/// Runs the short scenario of a seed.
pub(super) fn run(seed: u64, is_traced: bool) -> Cases {
    let mut world = World::new(seed, Versions::Current, is_traced);
    world.scenario.shorten(&mut world.random);
    world.trace(format_args!("{:?}", world.scenario));
    world.failovers.mishaps_left = world.random.u32(1..=MAX_MISHAPS);
    world.failovers.backup = Some(Rows::new());

    world.phase = Phase::Faults;
    world.restore_if_due();
    world.start_clients(CLIENTS, CALLS_OF_A_CLIENT);
    world.finish_calls();

    // A write in the last term decides all writes of the earlier terms.
    world.failovers.mishaps_left = 0;
    world.end_faults();
    world.run_until("a gate stays closed", World::are_gates_open);
    world.run_until("a session does not end", World::have_sessions_ended);
    world.commit_on_leader("REPLACE INTO log VALUES (0, 0)");

    world.history.tables[0].check(&world.newest_rows());
    world.failovers.cases
}

impl World {
    /// Runs until all clients are done. Each call has a timeout.
    fn finish_calls(&mut self) {
        while !self.failovers.clients.iter().flatten().all(Client::is_done) {
            self.run_for(POLL_INTERVAL);
            self.restore_if_due();
        }
    }

    /// Makes a new cluster with the rows of the backup, if there is one. All members are in the
    /// first entry, because their joining would take longer than the rest of the run.
    fn restore_if_due(&mut self) {
        let Some(rows) = self.failovers.backup.clone() else {
            return;
        };

        let member = |server: usize| Member {
            id: server as u64 + 1,
            address: self.servers[server].address.clone(),
            role: Role::Voter,
        };
        let members: Vec<Member> = (0..self.scenario.members).map(member).collect();
        for (server, member) in members.iter().enumerate() {
            self.turn_off(server, FOR_EVER);
            self.erase(server);

            let server = &mut self.servers[server];
            let directory = &server.disk.directory;
            let empty = dqlite_log::load(directory, &|_, _| Ok(()));
            let founded = empty.and_then(|it| it.force_members(directory, &members));
            founded.expect("the disk is in memory");
            (server.id, server.duty) = (Some(member.id), Duty::Member);
        }

        self.network.repair();
        (0..members.len()).for_each(|server| self.turn_on(server));
        self.commit_on_leader(CREATE);
        for (number, value) in rows {
            self.commit_on_leader(&format!("REPLACE INTO log VALUES ({number}, {value})"));
        }

        self.failovers.cluster += 1;
        self.failovers.backup = None;
    }

    /// Repeats a statement until it has committed.
    fn commit_on_leader(&mut self, sql: &str) {
        let deadline = self.now + SETUP_TIMEOUT;
        while !self.try_commit(sql, deadline) {
            assert!(self.now < deadline, "no leader: {:#?}", self.servers);
            self.run_for(POLL_INTERVAL);
        }
    }

    fn try_commit(&mut self, sql: &str, deadline: Duration) -> bool {
        let leads = |server: &usize| self.servers[*server].status().state == State::Leader;
        let Some(leader) = (0..SERVERS).find(leads) else {
            return false;
        };
        let store = &self.servers[leader].running().machine.store;
        let Some(connection) = open(store, (DATABASE, Access::ReadWrite)) else {
            return false;
        };

        let has_run = connection.sqlite().execute(sql, []).is_ok();
        let mut commit = connection.end_statement(has_run);
        while !commit.poll() {
            assert!(self.now < deadline, "no commit: {:#?}", self.servers);
            self.settle(leader);
            self.run_for(POLL_INTERVAL);
        }
        connection.wait(commit).is_ok() && has_run
    }

    /// The rows of the running replica that has applied most.
    fn newest_rows(&self) -> Rows {
        let processes = self.servers.iter().flat_map(|it| &it.process);
        let newest = processes.max_by_key(|it| it.raft.status().applied);

        // A replica that has just started lacks even the table.
        let rows = newest.and_then(|it| all_rows(&it.machine.store, DATABASE).ok());
        rows.unwrap_or_default()
    }

    fn count(&mut self, case: &'static str) {
        self.trace(format_args!("case: {case}"));
        *self.failovers.cases.entry(case).or_default() += 1;
    }

    const fn next_number(&mut self) -> u64 {
        self.failovers.last_number += 1;
        self.failovers.last_number
    }
}
