//! The store as raft's state machine.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Instant;

use dqlite_raft::{Compaction, Content, Raft, Snapshot, StateMachine, memory_advice};
use dqlite_store::{Entry, Settings, Store};

use super::log_limit::LogLimit;
use crate::config::NodeConfig;
use crate::resources::memory_budget::{MemoryBudget, Need};

/// A commit copies its pages into an entry and into the buffer for the disk. A follower also keeps
/// the message, and it has as much memory as its leader.
const COPIES: u64 = 3;

pub(crate) struct Machine {
    pub(crate) store: Arc<Store>,
    pub(super) memory: Arc<MemoryBudget>,
    log_limit: LogLimit,
}

impl Machine {
    pub(crate) fn new(config: &NodeConfig, raft: Raft, memory: Arc<MemoryBudget>) -> Self {
        dqlite_store::prepare_blocks_with(memory_advice::use_huge_page);
        let host = Arc::new(StoreHost {
            raft,
            memory: Arc::clone(&memory),
        });
        let store = Store::new(
            Settings {
                group_commit: config.group_commit,
            },
            host,
        );
        Self {
            store: Arc::new(store),
            log_limit: LogLimit::new(config, memory.limit()),
            memory,
        }
    }

    fn wrap(&self, snapshot: dqlite_store::Snapshot) -> Arc<dyn Snapshot> {
        Arc::new(StoreSnapshot {
            snapshot,
            store: Arc::clone(&self.store),
        })
    }
}

impl StateMachine for Machine {
    fn lead(&self) {
        self.store.lead();
    }

    fn follow(&self) {
        self.store.follow();
    }

    fn delay_until(&self) -> Option<Instant> {
        self.store.delay_until()
    }

    fn next_entry(&self) -> Option<Box<dyn Content>> {
        Some(Box::new(StoreEntry(self.store.next_entry()?)))
    }

    fn check(&self, entry: &[u8]) -> io::Result<()> {
        dqlite_store::check_entry(entry).map_err(io::Error::other)
    }

    fn apply(&self, entry: &[u8]) -> io::Result<()> {
        self.store.apply(entry).map_err(io::Error::other)
    }

    fn is_portable(&self, entry: &[u8]) -> bool {
        dqlite_store::is_portable(entry)
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        self.wrap(self.store.snapshot())
    }

    fn read_snapshot(&self, input: &mut dyn Read) -> io::Result<Arc<dyn Snapshot>> {
        let snapshot = dqlite_store::Snapshot::read_sharing(input, &self.store.snapshot());
        Ok(self.wrap(snapshot.map_err(io::Error::other)?))
    }

    fn compaction(&self) -> Compaction {
        self.log_limit.for_data(self.store.bytes())
    }
}

struct StoreHost {
    raft: Raft,
    memory: Arc<MemoryBudget>,
}

impl dqlite_store::Host for StoreHost {
    fn entry_ready(&self) {
        self.raft.wake();
    }

    fn may_grow(&self) -> bool {
        self.memory.may_grow()
    }

    fn resize_grant(&self, old_bytes: u64, new_bytes: u64) -> bool {
        self.memory.resize_grant(old_bytes, new_bytes)
    }

    fn has_room(&self, bytes: u64, grows: bool) -> bool {
        self.memory.has_room(
            bytes * COPIES,
            if grows { Need::Growth } else { Need::Change },
        )
    }
}

struct StoreEntry(Entry);

impl Content for StoreEntry {
    fn size(&self) -> u64 {
        self.0.size() as u64
    }

    fn parts(&self) -> Box<dyn Iterator<Item = &[u8]> + '_> {
        Box::new(self.0.parts())
    }
}

struct StoreSnapshot {
    snapshot: dqlite_store::Snapshot,
    store: Arc<Store>,
}

impl Content for StoreSnapshot {
    fn size(&self) -> u64 {
        self.snapshot.size()
    }

    fn parts(&self) -> Box<dyn Iterator<Item = &[u8]> + '_> {
        Box::new(self.snapshot.parts())
    }
}

impl Snapshot for StoreSnapshot {
    fn install(&self) {
        self.store.restore(&self.snapshot);
    }
}
