//! A state machine that is a list of numbers. An entry adds numbers, a snapshot has all.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Instant;

use dqlite_raft::{Compaction, Content, Differences, Expansion, Snapshot, StateMachine};
use parking_lot::Mutex;

/// No test reaches these limits.
pub(crate) const KEEP_ALL: Compaction = Compaction {
    after_entries: u32::MAX,
    after_bytes: u64::MAX,
    after_backlog_bytes: u64::MAX,
    after_pages: u64::MAX,
    keep_entries: 8192,
    keep_bytes: u64::MAX,
    fallback_bytes: u64::MAX,
    pause_bytes: u64::MAX,
    pause_backlog_bytes: u64::MAX,
};
pub(crate) const KEEP_FEW: Compaction = Compaction {
    after_entries: 4,
    keep_entries: 4,
    ..KEEP_ALL
};

#[derive(Default)]
pub(crate) struct List {
    pub(crate) numbers: Vec<u64>,
    pub(crate) leads: bool,
    /// The entries that wait to be proposed.
    pub(crate) waiting: VecDeque<Vec<u64>>,
    pub(crate) delay_until: Option<Instant>,
    pub(crate) installed_snapshots: usize,
    /// `check` and `read_snapshot` refuse this number, and count that.
    pub(crate) foreign: Option<u64>,
    pub(crate) refusals: usize,
    /// `apply` fails at this number.
    pub(crate) damaged: Option<u64>,
}

pub(crate) struct Machine {
    pub(crate) list: Arc<Mutex<List>>,
    pub(crate) limits: Compaction,
}

impl Machine {
    fn parse(&self, bytes: &[u8]) -> io::Result<Vec<u64>> {
        let (numbers, mut list) = (numbers(bytes), self.list.lock());
        if list.foreign.is_some_and(|it| numbers.contains(&it)) {
            list.refusals += 1;
            return Err(io::Error::other("a foreign number"));
        }
        Ok(numbers)
    }

    fn content(&self, numbers: &[u64]) -> Numbers {
        Numbers {
            bytes: numbers.iter().flat_map(|it| it.to_le_bytes()).collect(),
            list: Arc::clone(&self.list),
        }
    }
}

impl StateMachine for Machine {
    fn lead(&self) {
        assert!(!std::mem::replace(&mut self.list.lock().leads, true));
    }

    fn follow(&self) {
        let mut list = self.list.lock();
        assert!(std::mem::replace(&mut list.leads, false));
        list.waiting.clear();
    }

    fn delay_until(&self) -> Option<Instant> {
        let until = self.list.lock().delay_until;
        until.filter(|until| Instant::now() < *until)
    }

    fn next_entry(&self, _: Differences) -> Option<Box<dyn Content>> {
        let mut list = self.list.lock();
        assert!(list.leads);
        Some(Box::new(self.content(&list.waiting.pop_front()?)))
    }

    fn check(&self, entry: &[u8]) -> io::Result<()> {
        self.parse(entry).map(drop)
    }

    fn apply(&self, _: u64, entry: &[u8]) -> io::Result<Expansion> {
        let (numbers, mut list) = (numbers(entry), self.list.lock());
        if list.damaged.is_some_and(|it| numbers.contains(&it)) {
            return Err(io::Error::other("a damaged number"));
        }
        list.numbers.extend(numbers);
        Ok(Expansion::default())
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        Arc::new(self.content(&self.list.lock().numbers))
    }

    fn read_snapshot(&self, input: &mut dyn Read) -> io::Result<Arc<dyn Snapshot>> {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        Ok(Arc::new(self.content(&self.parse(&bytes)?)))
    }

    fn compaction(&self) -> Compaction {
        self.limits
    }
}

struct Numbers {
    bytes: Vec<u8>,
    list: Arc<Mutex<List>>,
}

impl Content for Numbers {
    fn size(&self) -> u64 {
        self.bytes.len() as u64
    }

    fn write_to(&self, output: &mut dyn io::Write) -> io::Result<()> {
        let mut parts = self.bytes.chunks(20);
        parts.try_for_each(|part| output.write_all(part))
    }
}

impl Snapshot for Numbers {
    fn install(&self) {
        let mut list = self.list.lock();
        list.numbers = numbers(&self.bytes);
        list.installed_snapshots += 1;
    }
}

pub(crate) fn numbers(bytes: &[u8]) -> Vec<u64> {
    let words = bytes.as_chunks().0.iter();
    words.copied().map(u64::from_le_bytes).collect()
}
