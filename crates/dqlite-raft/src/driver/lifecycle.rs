//! Creates, starts and closes the driver.

use std::cell::{Cell, RefCell};
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use dqlite_log::{Directory, Loaded, Metadata, Writer};
use fastrand::Rng;

use super::differences::Substitutes;
use super::disk::Disk;
use super::divergence::Commits;
use super::grants::Grants;
use super::incoming_snapshot::IncomingSnapshots;
use super::leader::Leadership;
use super::lease::Lease;
use super::publish::Published;
use super::read_index::Reads;
use super::read_permit::Holding;
use super::receive::Following;
use super::snapshots::Snapshots;
use super::write_queue::WriteQueue;
use super::{Driver, Parts, Phase};
use crate::error::Error;
use crate::interface::{Config, Snapshot};
use crate::libdqlite::{self, Consensus, Settings, StoredState, WriteResult, milliseconds};
use crate::patience::Patience;
use crate::status::{Member, Role};

/// Raft asks for a snapshot again after this time. A member that has its ticket ignores it.
const SNAPSHOT_REMINDER: Duration = Duration::from_secs(1);
/// The number of rounds after which a promotion fails; as in libdqlite.
const CATCH_UP_ROUNDS: u32 = 100;

impl Driver {
    /// Loads the directory and starts raft. The caller gives the driver's writes to the writer.
    pub(crate) fn start(
        parts: Parts,
        directory: Arc<dyn Directory>,
        random: Rng,
    ) -> Result<(Self, Writer), Error> {
        check_config(&parts.config)?;

        let loaded = load(&parts, &*directory)?;
        let next_index = loaded.end().index + 1;
        let segment_bytes = parts.config.segment_bytes;
        let writer = Writer::new(Arc::clone(&directory), next_index, segment_bytes);

        let driver = Self::new(parts, directory, loaded.metadata, random)?;
        driver.start_raft(loaded)?;
        Ok((driver, writer))
    }

    /// Stops raft. Its memory is freed when the driver is dropped.
    pub(super) fn close(&self) {
        if self.is_closing() {
            return;
        }
        self.publish_history();
        self.phase.set(Phase::Closing);

        // Clients get their answers first, and later calls are refused.
        self.end_leadership();
        self.run_deferred();
        self.shared.close();
        self.publish_status();
        self.publish_due_part();

        self.raft.close(self);
    }

    fn new(
        parts: Parts,
        directory: Arc<dyn Directory>,
        metadata: Metadata,
        random: Rng,
    ) -> Result<Self, Error> {
        let Parts {
            config,
            machine,
            host,
            shared,
        } = parts;
        let settings = Settings {
            heartbeat: config.heartbeat,
            election_timeout: config.election_timeout,
            snapshot_timeout: SNAPSHOT_REMINDER,
            catch_up_rounds: CATCH_UP_ROUNDS,
        };

        Ok(Self {
            raft: Consensus::new(&config.own, settings)?,
            phase: Cell::new(Phase::Starting),
            patience: Cell::new(Patience::new(config.election_timeout, host.instant())),
            following: Following::default(),
            commits: Commits::default(),
            leadership: Leadership::new(host.instant()),
            followers: RefCell::default(),
            lease: Lease::new(host.boot_time()),
            reads: Reads::default(),
            holding: Holding::default(),
            grants: Grants::default(),
            snapshots: Snapshots::new(machine.compaction(), host.instant()),
            incoming: IncomingSnapshots::default(),
            substitutes: Substitutes::default(),
            published: Published::default(),
            outbox: RefCell::default(),
            write_queue: WriteQueue::default(),
            deferred: RefCell::default(),
            disk: Disk::new(directory, metadata),
            random: RefCell::new(random),
            config,
            machine,
            host,
            shared,
        })
    }

    fn start_raft(&self, mut loaded: Loaded<Arc<dyn Snapshot>>) -> Result<(), Error> {
        self.shared.open();
        self.commits.history.replace(loaded.commits.clone());

        // The first index depends on the snapshot, so it is read before the snapshot is taken. Raft
        // gets only the description of the snapshot, and asks the driver to restore it.
        let first_index = loaded.first_index();
        let mut description = None;
        if let Some(snapshot) = loaded.snapshot.take() {
            let index = snapshot.name.last.index;
            self.incoming.begin_install(index, snapshot.state);
            description = Some(snapshot.description);
        }
        let stored = StoredState {
            term: loaded.metadata.term(),
            vote: loaded.metadata.vote(),
            snapshot: description,
            first_index,
            entries: loaded.into_entries(),
        };

        // The only voter applies its log within this call. If the state machine refuses an entry,
        // its reason says more than raft's code.
        let started = self.raft.start(self, stored);
        if let Some(reason) = self.published.failure.take() {
            return Err(reason);
        }
        started?;

        self.published.restore_until.set(self.raft.last_index());
        self.restore_promise();
        self.phase.set(Phase::Running);
        self.settle();
        Ok(())
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // Raft may be in any state, so its memory stays.
            return;
        }
        self.close();

        // Raft gets all its loans back. The unwritten appends count as stored: a closed raft tells
        // nobody of a success, but after a failure it would remove committed entries.
        self.finish_all_appends(WriteResult::Stored);
        self.cancel_snapshot();
        for (_, message) in self.take_messages() {
            self.release_message(message);
        }
        self.run_deferred();
    }
}

/// Raft would end the process for most of these mistakes.
fn check_config(config: &Config) -> Result<(), Error> {
    let refuse = |mistake: &str| Err(Error::Other(mistake.to_owned()));
    if config.own.id == 0 {
        return refuse("the id of a node must not be 0");
    }

    let heartbeat_ms = milliseconds(config.heartbeat);
    if heartbeat_ms == 0 || heartbeat_ms >= milliseconds(config.election_timeout) {
        return refuse(
            "the heartbeat interval must be at least 1 ms, and less than the election timeout",
        );
    }
    libdqlite::check_address(&config.own.address)
}

/// Loads and repairs the directory, or bootstraps a cluster in it. A refusal changes no file.
fn load(parts: &Parts, directory: &dyn Directory) -> Result<Loaded<Arc<dyn Snapshot>>, Error> {
    let config = &parts.config;
    let read_files = || {
        let decode = |input: &mut dyn Read, _| parts.machine.load_snapshot(input);
        dqlite_log::load_best(
            directory,
            &decode,
            |it| it.is_damaged(),
            |it| it.lost_parts(),
        )
    };
    let loaded = read_files()?;
    if !loaded.damage.is_empty() {
        let damage: Vec<_> = loaded.damage.iter().map(ToString::to_string).collect();
        return Err(Error::Damaged(damage.join("; ")));
    }

    // A node without a term has never been in a cluster.
    if config.bootstrap && loaded.metadata.term() == 0 {
        let founder = Member {
            id: config.own.id,
            address: config.own.address.clone(),
            role: Role::Voter,
        };
        loaded.force_members(directory, &[founder])?;
        return Ok(read_files()?);
    }

    loaded.repair(directory)?;
    Ok(loaded)
}
