//! The cache of prepared statements of a session. No I/O.

use std::collections::HashMap;

use dqlite_proto::{Request, Session};

/// The default number of prepared statements per session.
pub(crate) const MAX_PREPARED: usize = 64;
/// The number of remembered texts per prepared statement.
const TEXTS_PER_ID: usize = 4;
/// Longer texts are rarely repeated and not remembered.
const MAX_TEXT_BYTES: usize = 16 << 10;

/// The way to send a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Advice {
    /// Send the text.
    Text,
    /// Prepare it and call [`keep`](Cache::keep) with the id.
    Prepare,
    /// Execute the prepared statement with this id.
    Run(u32),
}

/// The prepared statements of one session.
///
/// A statement is prepared when its text is used for the second time. The least recently used one
/// is replaced. Ids belong to one session. This type sends nothing.
///
/// ```
/// use dqlite_client::internal::fd::{Advice, Cache};
///
/// let mut cache = Cache::new(64);
/// assert_eq!(cache.advise("SELECT 1"), Advice::Text);
/// assert_eq!(cache.advise("SELECT 1"), Advice::Prepare);
/// assert_eq!(cache.keep("SELECT 1", 0), None);
/// assert_eq!(cache.id("SELECT 1"), Some(0));
/// ```
#[derive(Debug)]
pub struct Cache {
    max: usize,
    texts: HashMap<Box<str>, Entry>,
    prepared: usize,
    clock: u64,
}

#[derive(Debug)]
struct Entry {
    id: Option<u32>,
    used: u64,
}

impl Cache {
    /// Creates a cache for up to `max` ids; 0 turns it off.
    pub fn new(max: usize) -> Self {
        Self {
            max,
            texts: HashMap::new(),
            prepared: 0,
            clock: 0,
        }
    }

    /// The id of a text.
    pub fn id(&mut self, sql: &str) -> Option<u32> {
        if self.prepared == 0 {
            return None;
        }
        self.clock += 1;
        let entry = self.texts.get_mut(sql)?;
        entry.used = self.clock;
        entry.id
    }

    /// Like [`advise`](Self::advise), but a new text is not recorded.
    pub fn look_up(&mut self, sql: &str) -> Advice {
        self.clock += 1;
        let Some(entry) = self.texts.get_mut(sql) else {
            return Advice::Text;
        };
        entry.used = self.clock;
        entry.id.map_or(Advice::Prepare, Advice::Run)
    }

    /// Records the use of a text and returns the way to send it.
    pub fn advise(&mut self, sql: &str) -> Advice {
        let advice = self.look_up(sql);
        if advice != Advice::Text || sql.len() > MAX_TEXT_BYTES || self.max == 0 {
            return advice;
        }

        if self.texts.len() >= self.max * TEXTS_PER_ID {
            self.drop_oldest(false);
        }
        let used = self.clock;
        self.texts.insert(sql.into(), Entry { id: None, used });
        Advice::Text
    }

    /// Stores the id of a text. The returned id must be finalized.
    pub fn keep(&mut self, sql: &str, id: u32) -> Option<u32> {
        self.clock += 1;
        let used = self.clock;
        let replaced = self.texts.insert(sql.into(), Entry { id: Some(id), used });
        if let Some(former) = replaced.and_then(|entry| entry.id) {
            return Some(former);
        }
        self.prepared += 1;
        (self.prepared > self.max)
            .then(|| self.drop_oldest(true))
            .flatten()
    }

    /// Removes a text that could not be prepared.
    pub fn forget(&mut self, sql: &str) {
        let former = self.texts.remove(sql);
        self.prepared -= usize::from(former.is_some_and(|entry| entry.id.is_some()));
    }

    /// Removes everything, for a new session.
    pub fn clear(&mut self) {
        *self = Self::new(self.max);
    }

    /// The number of stored ids.
    #[expect(
        clippy::len_without_is_empty,
        reason = "nobody asks whether there are none"
    )]
    pub const fn len(&self) -> usize {
        self.prepared
    }

    /// Returns true if the id is stored.
    pub fn holds(&self, id: u32) -> bool {
        self.texts.values().any(|entry| entry.id == Some(id))
    }

    /// Removes the least recently used entry with an id, or without one.
    fn drop_oldest(&mut self, prepared: bool) -> Option<u32> {
        let candidates = self.texts.iter();
        let oldest = candidates
            .filter(|(_, entry)| entry.id.is_some() == prepared)
            .min_by_key(|(_, entry)| entry.used)
            .map(|(sql, _)| sql.clone())?;
        let id = self.texts.remove(&oldest)?.id;
        self.prepared -= usize::from(id.is_some());
        id
    }
}

/// Queues a FINALIZE whose reply is not awaited. Returns false if the session takes no request now.
pub fn finalize(session: &mut Session, statement: u32) -> bool {
    let queued = session.queue(&Request::Finalize { statement });
    queued.map(|ticket| session.abandon(ticket)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_use_prepares_statement() {
        let mut cache = Cache::new(MAX_PREPARED);
        assert_eq!(cache.advise("SELECT 1"), Advice::Text);
        assert_eq!(cache.advise("SELECT 1"), Advice::Prepare);
        assert_eq!(cache.keep("SELECT 1", 0), None);
        assert_eq!(cache.advise("SELECT 1"), Advice::Run(0));
        assert!(cache.holds(0) && !cache.holds(1));
        assert_eq!(cache.keep("SELECT 1", 4), Some(0), "an id is never lost");
        assert_eq!(cache.len(), 1);
        cache.clear();
        assert_eq!((cache.len(), cache.advise("SELECT 1")), (0, Advice::Text));
    }

    #[test]
    fn least_recently_used_is_evicted() {
        let mut cache = Cache::new(MAX_PREPARED);
        let sql = |n: u32| format!("SELECT {n}");
        for id in 0..64 {
            assert_eq!(cache.keep(&sql(id), id), None);
        }
        assert_eq!(cache.advise(&sql(0)), Advice::Run(0));
        assert_eq!(cache.keep(&sql(64), 64), Some(1));
        assert_eq!(cache.len(), MAX_PREPARED);
        assert_eq!(cache.advise(&sql(1)), Advice::Text);
        assert_eq!(cache.keep(&sql(0), 65), Some(0), "no other makes room");
        assert_eq!(cache.len(), MAX_PREPARED);
    }

    #[test]
    fn failed_prepare_is_forgotten() {
        let mut cache = Cache::new(2);
        cache.advise("SELECT 1");
        assert_eq!(cache.advise("SELECT 1"), Advice::Prepare);
        cache.forget("SELECT 1");
        assert_eq!(cache.advise("SELECT 1"), Advice::Text);
        assert_eq!(cache.keep("SELECT 1", 3), None);
        cache.forget("SELECT 1");
        assert_eq!((cache.len(), cache.id("SELECT 1")), (0, None));
    }

    #[test]
    fn cache_size_zero_disables_cache() {
        let mut cache = Cache::new(0);
        for _ in 0..3 {
            assert_eq!(cache.advise("SELECT 1"), Advice::Text);
            assert_eq!(cache.id("SELECT 1"), None);
        }
        assert_eq!(cache.keep("SELECT 1", 0), Some(0));
        assert_eq!((cache.len(), cache.id("SELECT 1")), (0, None));
    }

    #[test]
    fn cache_memory_is_bounded() {
        let mut cache = Cache::new(MAX_PREPARED);
        for n in 0..10_000 {
            cache.advise(&format!("SELECT {n}"));
        }
        assert_eq!(cache.texts.len(), MAX_PREPARED * TEXTS_PER_ID);
        let long = "x".repeat(MAX_TEXT_BYTES + 1);
        assert_eq!(cache.advise(&long), Advice::Text);
        assert_eq!(cache.advise(&long), Advice::Text);
    }
}
