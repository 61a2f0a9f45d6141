//! The databases in the status document: the first ones by name, and those with the oldest backups.
//! The console finds the others by a search.

use std::collections::{BTreeMap, BTreeSet};

use dqlite_control::status::Database;
use dqlite_store::{INTERNAL_DATABASE, Store, Subscription, is_draft};
use serde_json::{Value, json};

use crate::replica::Replica;
use crate::server::status_document::{self, MAX_NAMES};

/// The databases of this node that users can see.
pub(super) struct Databases {
    changes: Subscription,
    names: BTreeSet<Vec<u8>>,
}

/// The parts of the status document.
#[derive(Clone, Debug)]
pub(super) struct Listing {
    pub(super) first: Vec<Database>,
    pub(super) count: usize,
    pub(super) oldest_backups: Vec<Database>,
    pub(super) unlisted_backups: usize,
}

impl Databases {
    pub(super) fn new(store: &Store) -> Self {
        Self {
            changes: store.subscribe(),
            names: BTreeSet::new(),
        }
    }

    pub(super) fn describe(&mut self, replica: &Replica) -> Listing {
        self.follow(&replica.store);

        let (oldest, unlisted) = replica.backups.inspect(|times| self.oldest_backups(times));

        Listing {
            first: status_document::databases(replica),
            count: self.names.len(),
            oldest_backups: oldest,
            unlisted_backups: unlisted,
        }
    }

    fn follow(&mut self, store: &Store) {
        for name in self.changes.take() {
            if is_visible(&name) && store.state(&name).is_some() {
                self.names.insert(name);
            } else {
                self.names.remove(&name);
            }
        }
    }

    /// The oldest backups of the databases behind the first ones, and the number of the others.
    fn oldest_backups(&self, times: &BTreeMap<String, u64>) -> (Vec<Database>, usize) {
        // Only the node that has dropped a database forgets its time. So this walks both lists,
        // which have the same order.
        let mut names = self.names.iter().skip(MAX_NAMES).peekable();
        let mut backups = Vec::new();
        for (name, time) in times {
            while names
                .next_if(|it| it.as_slice() < name.as_bytes())
                .is_some()
            {}
            if names.next_if(|it| *it == name.as_bytes()).is_some() {
                backups.push((time, name));
            }
        }

        let unlisted = backups.len().saturating_sub(MAX_NAMES);
        if unlisted > 0 {
            backups.select_nth_unstable(MAX_NAMES);
            backups.truncate(MAX_NAMES);
        }
        backups.sort_unstable();

        let describe = |(time, name): (&u64, &String)| Database {
            name: name.clone(),
            size_bytes: None,
            last_backup_s: Some(*time),
        };
        (backups.into_iter().map(describe).collect(), unlisted)
    }
}

/// The page `/databases`: the first ones whose names contain the text, in any case. PURE.
pub(super) fn search(mut databases: Vec<(String, u64)>, text: &str) -> Value {
    databases.retain(|(name, _)| is_visible(name.as_bytes()));
    let total = databases.len();

    let lowercase = text.to_lowercase();
    databases.retain(|(name, _)| name.to_lowercase().contains(&lowercase));
    // The console asks this way whether `app` exists, and 256 names may come before it.
    databases.sort_by_key(|(name, _)| name != text);

    let describe = |(name, bytes): &(String, u64)| json!({ "name": name, "size_bytes": bytes });
    let listed: Value = databases.iter().take(MAX_NAMES).map(describe).collect();
    json!({ "databases": listed, "found": databases.len(), "total": total })
}

/// Returns false for the databases that no client can open.
pub(super) fn is_visible(name: &[u8]) -> bool {
    !is_draft(name) && name != INTERNAL_DATABASE.as_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_lists_the_exact_name_before_all_others() {
        let names = (0..300).map(|number| format!("{number}-App"));
        let names = names.chain(["app", "shop", INTERNAL_DATABASE].map(str::to_owned));
        let page = search(names.map(|name| (name, 4096)).collect(), "app");

        assert_eq!(page["databases"][0]["name"], "app");
        assert_eq!(page["databases"].as_array().unwrap().len(), MAX_NAMES);
        assert_eq!([&page["found"], &page["total"]], [301, 302]);
    }
}
