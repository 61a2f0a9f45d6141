//! The log of a stopped node, for `doctor` and `recover`. They use the loader of the start.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

pub use dqlite_log::Position;
use dqlite_log::{
    CommitHistory, Directory, Entry, EntryKind, Loaded, Member, SystemDirectory, members,
};
use dqlite_proto::{NodeInfo, Role};
use dqlite_store::{PageFile, Snapshot};

use crate::error::with_advice_for_read_error;

/// The tools read pages in order, so their cache needs only a few tables.
pub(crate) const CACHE_BYTES: u64 = 4 << 20;

/// The members from an entry on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    /// The index of the entry; 0 if there is none.
    pub index: u64,
    /// The members.
    pub members: Vec<NodeInfo>,
}

/// The readable part of a node's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftLog {
    /// The file of the snapshot from which the log is readable.
    pub snapshot: Option<String>,
    /// The last readable entry, or the end of the snapshot. `None` if there is neither.
    pub end: Option<Position>,
    /// The last configuration.
    pub configuration: Configuration,
    /// True if the members were replaced in the files, and the node has not led since.
    pub replaced: bool,
    /// True if the node has written entries after the readable ones.
    pub cut: bool,
    /// The term and a hash of each readable entry, by index. They are equal in all logs of a
    /// cluster, wherever the terms are equal.
    pub history: BTreeMap<u64, (u64, u64)>,
    /// The entries that the node has known as committed.
    pub commits: CommitHistory,
}

/// Whether two logs belong to the same cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharedHistory {
    /// They have equal entries.
    Equal,
    /// They have different entries in the same place.
    Different,
    /// They have no entry of the same index and term.
    Unknown,
}

impl Configuration {
    fn new(index: u64, members: Vec<Member>) -> Self {
        let members = members.into_iter().map(node_info).collect();
        Self { index, members }
    }

    /// The number of voters.
    pub fn voters(&self) -> usize {
        self.members
            .iter()
            .filter(|it| it.role == Role::Voter)
            .count()
    }
}

impl RaftLog {
    pub(super) fn of<T>(loaded: &Loaded<T>) -> Self {
        let snapshot = loaded.snapshot.as_ref();
        let base = snapshot.map_or_default(|it| it.description.clone());
        let end = loaded.end();
        let mut log = Self {
            snapshot: snapshot.map(|it| it.name.data()),
            end: (end.index > 0).then_some(end),
            configuration: Configuration::new(base.members_index, base.members),
            replaced: loaded.entries().last().is_some_and(|it| it.term < end.term),
            cut: loaded.is_cut,
            history: BTreeMap::new(),
            commits: loaded.commits.clone(),
        };
        for (index, entry) in (loaded.first_index()..).zip(loaded.entries()) {
            log.history.insert(index, (entry.term, hash(entry)));
            if index > base.last.index && entry.kind == EntryKind::Members {
                let members =
                    members::decode(&entry.data).expect("the loader has checked the list");
                log.configuration = Configuration::new(index, members);
            }
        }
        log
    }

    /// Compares the entries that both logs have.
    pub fn shared_history(&self, other: &Self) -> SharedHistory {
        let both = self.history.iter().filter_map(|(index, (term, hash))| {
            let (other_term, other_hash) = other.history.get(index)?;
            (term == other_term).then_some(hash == other_hash)
        });
        match both.reduce(|all, equal| all && equal) {
            Some(true) => SharedHistory::Equal,
            Some(false) => SharedHistory::Different,
            None => SharedHistory::Unknown,
        }
    }

    /// Returns true if this log has other entries in the place of those that `other` has committed.
    pub fn replaces_commits_of(&self, other: &Self) -> bool {
        // An entry counts even if this node does not know it as committed: a recovery commits it.
        let mut entries = self.history.iter();
        self.commits.contradicts(&other.commits)
            || entries.any(|(&index, &(term, _))| other.commits.excludes(Position { term, index }))
    }

    /// The member with this id.
    pub fn member(&self, id: u64) -> Option<&NodeInfo> {
        self.configuration
            .members
            .iter()
            .find(|member| member.id == id)
    }
}

/// One member can have an entry with differences, and another one the same with whole pages.
fn hash(entry: &Entry) -> u64 {
    let hasher = BuildHasherDefault::<DefaultHasher>::new();
    let is_command = entry.kind == EntryKind::Command;
    match dqlite_store::summarize_entry(&entry.data).filter(|_| is_command) {
        Some(summary) => hasher.hash_one(summary),
        None => hasher.hash_one(entry),
    }
}

/// A snapshot that a start would accept.
#[derive(Debug)]
pub(crate) struct CheckedSnapshot {
    pub(crate) has_checksum: bool,
    /// The databases of a root, whose pages are in the page file.
    pub(crate) stored: Option<Snapshot>,
}

/// Reads a directory as the start does, in bounded memory.
pub(crate) fn load(directory: &Arc<dyn Directory>) -> io::Result<Loaded<CheckedSnapshot>> {
    let is_damaged = |it: &CheckedSnapshot| {
        it.stored
            .as_ref()
            .is_some_and(Snapshot::has_lost_first_page)
    };
    let lost_parts = |it: &CheckedSnapshot| {
        let databases = it.stored.as_ref().map(Snapshot::with_lost_blocks);
        databases.unwrap_or_default()
    };
    let loaded = dqlite_log::load_best(
        &**directory,
        &snapshot_checker(directory),
        is_damaged,
        lost_parts,
    );

    loaded.map_err(|it| io::Error::new(it.kind(), with_advice_for_read_error(it.to_string())))
}

pub(crate) fn snapshot_checker(
    directory: &Arc<dyn Directory>,
) -> impl Fn(&mut dyn Read, bool) -> io::Result<CheckedSnapshot> + use<> {
    let page_file = PageFile::new(Arc::clone(directory), CACHE_BYTES);
    move |input, has_checksum| {
        let stored = dqlite_store::inspect_snapshot(&page_file, input)?;
        Ok(CheckedSnapshot {
            has_checksum,
            stored,
        })
    }
}

/// Makes this node the only member in the log, in a new term. Damaged files are set aside.
pub(crate) fn force_only_member(path: &Path, id: u64, address: &str) -> io::Result<()> {
    let (address, role) = (address.to_owned(), dqlite_log::Role::Voter);
    let directory: Arc<dyn Directory> = Arc::new(SystemDirectory::at(path)?);
    load(&directory)?.force_members(&*directory, &[Member { id, address, role }])
}

pub(crate) const fn raft_role(role: Role) -> dqlite_log::Role {
    match role {
        Role::Voter => dqlite_log::Role::Voter,
        Role::StandBy => dqlite_log::Role::StandBy,
        Role::Spare => dqlite_log::Role::Spare,
    }
}

pub(crate) fn node_info(member: Member) -> NodeInfo {
    let role = match member.role {
        dqlite_log::Role::Voter => Role::Voter,
        dqlite_log::Role::StandBy => Role::StandBy,
        dqlite_log::Role::Spare => Role::Spare,
    };
    NodeInfo {
        id: member.id,
        address: member.address,
        role,
    }
}
