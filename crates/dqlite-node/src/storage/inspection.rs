//! Reads a directory without locking or changing it, and explains what it finds.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dqlite_client::internal::whole_file::{self, Limit};
use dqlite_client::node_store::parse_yaml;
use dqlite_log::{Damage, Directory, EntryKind, Loaded, SystemDirectory, names, snapshot};
use dqlite_store::CheckPosition;
use nix::sys::statvfs::statvfs;

use crate::config::address::canonical;
use crate::storage::data_dir::{ConfiguredIdentity, DirectoryContents, StartPlan, plan};
use crate::storage::info_yaml::StoredIdentity;
use crate::storage::lock::LockHolder;
use crate::storage::raft_log::{self, RaftLog};
use crate::storage::{aside, damaged_data};

/// Raft prepares three segments of 8 MiB.
const SEGMENTS_BYTES: u64 = 24 << 20;
const CHECKED_PAGES: u32 = 4096;
/// The number of damaged blocks that are listed for each database.
const MAX_LISTED_PAGES: usize = 20;

/// A directory and everything that is known of it.
#[derive(Clone, Debug)]
pub struct Inspection {
    /// The directory.
    pub path: PathBuf,
    /// The process that uses it. Its log is not read then, because it changes.
    pub used_by: Option<String>,
    /// Identity, members and marks.
    pub contents: DirectoryContents,
    /// The readable part of the log.
    pub log: RaftLog,
    /// The size of all files.
    pub bytes: u64,
    /// The free space of the disk.
    pub free_bytes: u64,
    /// Everything that needs attention, the worst first.
    pub findings: Vec<Finding>,
    /// The snapshots that have no checksum, so that a changed page would not be noticed.
    pub unchecked: Vec<String>,
    /// The directories within this one that have damaged data of a former identity.
    pub kept_damaged: Vec<String>,
    /// The slots of the page file that the newest root needs, and that are damaged.
    pub damaged_slots: BTreeSet<u32>,
}

/// How bad a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Data is damaged or missing.
    Damage,
    /// The node does not start as it is, or soon will not.
    Warning,
}

/// Something that needs attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// How bad it is.
    pub severity: Severity,
    /// The file or subject.
    pub subject: String,
    /// What is wrong.
    pub problem: String,
    /// What to do.
    pub advice: String,
}

impl Finding {
    /// Returns true for damage within the page file. The problem then tells whose pages they are.
    pub fn is_about_pages(&self) -> bool {
        self.subject == names::PAGES
    }
}

impl Inspection {
    /// Reads the directory. Fails only if it cannot be read.
    pub fn read(path: &Path) -> io::Result<Self> {
        let path = std::path::absolute(path)?;
        let mut found = Self {
            bytes: size(&path)?,
            free_bytes: free(&path)?,
            used_by: holder(&path)?,
            contents: DirectoryContents::default(),
            log: RaftLog::default(),
            findings: Vec::new(),
            unchecked: Vec::new(),
            kept_damaged: damaged_data::kept_inside(&path)?,
            damaged_slots: BTreeSet::new(),
            path,
        };
        found.read_identity()?;
        if found.used_by.is_none() {
            found.check_data()?;
            found.check_log();
            found.check_start();
            found.check_copy();
            found.check_disk();
        }
        found.findings.sort_by_key(|finding| finding.severity);
        Ok(found)
    }

    /// True if data is damaged or missing.
    pub fn is_damaged(&self) -> bool {
        let mut severities = self.findings.iter().map(|finding| finding.severity);
        severities.any(|severity| severity == Severity::Damage)
    }

    fn find(&mut self, severity: Severity, subject: &str, problem: String, advice: &str) {
        self.findings.push(Finding {
            severity,
            subject: subject.to_owned(),
            problem,
            advice: advice.to_owned(),
        });
    }

    fn read_identity(&mut self) -> io::Result<()> {
        let exists = |name: &str| self.path.join(name).exists();
        let mut contents = DirectoryContents {
            join: exists("join"),
            forming: exists("forming"),
            left: text(&self.path.join("left"))?,
            ..DirectoryContents::default()
        };
        if let Some(text) = text(&self.path.join("info.yaml"))? {
            match StoredIdentity::parse(&text) {
                Ok(info) => contents.info = Some(info),
                Err(reason) => {
                    let advice = "restore the file, or recreate it: ID, Address and Role";
                    self.find(Severity::Damage, "info.yaml", reason, advice);
                }
            }
        }
        if let Some(text) = text(&self.path.join("cluster.yaml"))? {
            match parse_yaml(&text) {
                Ok(members) => contents.cluster = Some(members),
                Err(reason) => {
                    let advice = "move the file aside; the node recreates it";
                    self.find(Severity::Damage, "cluster.yaml", reason.to_string(), advice);
                }
            }
        }
        let names = SystemDirectory::names(&self.path)?;
        contents.raft = names.iter().any(|name| names::is_of_member(name));
        self.contents = contents;
        Ok(())
    }

    /// Checks raft's files.
    fn check_data(&mut self) -> io::Result<()> {
        let directory: Arc<dyn Directory> = Arc::new(SystemDirectory::at(&self.path)?);
        let loaded = raft_log::load(&directory)?;
        self.log = RaftLog::of(&loaded);
        let others = [damaged_data::marked(&self.path), invalid_entry(&loaded)];
        for Damage { file, what } in loaded
            .damage
            .into_iter()
            .chain(others.into_iter().flatten())
        {
            let advice = "if the others have a leader, start the node: it rejoins with their data; \
                          otherwise see `dqlite recover`";
            self.find(Severity::Damage, &file, what, advice);
        }
        for Damage { file, what } in loaded.harmless_damage {
            let advice = "check the disk; no entry is lost, and the next start drops the damage";
            self.find(Severity::Warning, &file, what, advice);
        }
        if let Some(newest) = loaded.snapshot {
            for older in names::snapshots(&directory.list()?).range(..newest.name) {
                self.check_older_snapshot(&directory, *older);
            }
            self.unchecked
                .extend((!newest.state.has_checksum).then(|| newest.name.data()));
            if let Some(stored) = &newest.state.stored {
                self.check_pages(stored);
            }
        }
        if let Some(problem) = aside::report(&aside::names(&self.path)?) {
            let advice = "compare the data with another member or a backup, then delete the files";
            self.find(Severity::Warning, "corrupt-*", problem, advice);
        }
        Ok(())
    }

    /// Reads all pages and tables of the newest root. A start reads only the first pages.
    fn check_pages(&mut self, stored: &dqlite_store::Snapshot) {
        let advice = "check the disk; a running node repairs this from a second copy or another \
                      member; without one, drop and restore the database";
        for (name, state) in stored.databases() {
            let is_draft = dqlite_store::is_draft(name);
            let max_listed = if is_draft { 0 } else { MAX_LISTED_PAGES };
            let mut count = 0;
            for checked_pages in (0..state.page_count()).step_by(CHECKED_PAGES as usize) {
                let database = name.to_owned();
                let position = CheckPosition {
                    database,
                    checked_pages,
                };
                let pages = CHECKED_PAGES.min(state.page_count() - checked_pages);

                let (damage, _) = stored.check(&position, pages);
                for reason in damage.iter().take(max_listed.saturating_sub(count)) {
                    self.find(Severity::Damage, names::PAGES, reason.to_string(), advice);
                }
                count += damage.len();
            }

            if is_draft && count > 0 {
                // An entry after the snapshot may commit the draft, so its damage can cost data.
                let problem = "pages of a large transaction or restore are damaged".to_owned();
                let advice = "check the disk, and start the node: it names the database if these \
                              pages were committed";
                self.find(Severity::Damage, names::PAGES, problem, advice);
            } else if count > MAX_LISTED_PAGES {
                let name = String::from_utf8_lossy(name);
                let more = count - MAX_LISTED_PAGES;
                let problem = format!("the database {name:?}: {more} more blocks are damaged");
                self.find(Severity::Damage, names::PAGES, problem, advice);
            }
        }
        self.damaged_slots.extend(stored.failed_slots());

        for name in stored.with_indirect_links() {
            let subject = if dqlite_store::is_draft(name) {
                "a large transaction or restore".to_owned()
            } else {
                format!("the database {:?}", String::from_utf8_lossy(name))
            };
            let problem = format!("a checkpoint could not read a table of {subject}");
            let advice = "run the node until it has rewritten those pages; a downgrade before that \
                          loses them";
            self.find(Severity::Warning, "links", problem, advice);
        }
    }

    /// The start does not read an older snapshot, but a salvage may need it.
    fn check_older_snapshot(&mut self, directory: &Arc<dyn Directory>, name: names::SnapshotName) {
        let read = snapshot::read(&**directory, name, &raft_log::snapshot_checker(directory));
        let unreadable = |reason: io::Error| {
            Err(Damage {
                file: name.data(),
                what: reason.to_string(),
            })
        };

        match read.unwrap_or_else(unreadable) {
            Ok((_, it)) => self
                .unchecked
                .extend((!it.has_checksum).then(|| name.data())),
            Err(Damage { file, what }) => {
                let advice =
                    "check the disk; the node starts without this older snapshot, and replaces it";
                self.find(Severity::Damage, &file, what, advice);
            }
        }
    }

    /// Compares the identity with the members in the log.
    fn check_log(&mut self) {
        if self.log.replaced {
            let problem = "the members were replaced in the files, and the node has not led since";
            let advice = "start this node before any other of its former cluster";
            self.find(Severity::Warning, "log", problem.to_owned(), advice);
        }
        let Some(info) = self.contents.info.clone() else {
            return;
        };
        if self.log.configuration.members.is_empty() {
            return;
        }
        let found = match self.log.member(info.id) {
            Some(member) if canonical(&member.address) == canonical(&info.address) => return,
            Some(member) => (
                format!(
                    "the address is {}, in the log {}",
                    info.address, member.address
                ),
                "restore the address, or see `dqlite recover --readdress`",
            ),
            None => (
                format!("the log has no member with the id {} of info.yaml", info.id),
                "the node has not joined yet, or was removed, or info.yaml is of another node",
            ),
        };
        self.find(Severity::Warning, "info.yaml", found.0, found.1);
    }

    /// Finds out what a start would do.
    fn check_start(&mut self) {
        let address = self.contents.info.as_ref().map(|info| info.address.clone());
        let wanted = ConfiguredIdentity {
            address: address.as_deref().unwrap_or_default(),
            id: None,
            listed: true,
        };
        match plan(self.contents.clone(), wanted) {
            Ok(StartPlan::Lost { id }) => {
                let problem = format!("there is an identity, but the data of node {id} is gone");
                let advice = "if the cluster has other members, start the node: it joins again";
                self.find(Severity::Damage, "data", problem, advice);
            }
            Err(refusal) => {
                let problem = "the node does not start with this directory".to_owned();
                self.find(Severity::Warning, "start", problem, &refusal.to_string());
            }
            Ok(_) => {}
        }
    }

    /// A stored directory may have an interrupted copy of another member's data.
    fn check_copy(&mut self) {
        if self.path.join("copy").exists() {
            let problem = "a complete copy of another member's data has not replaced the old data";
            let advice = "start the node once: it finishes the replacement";
            self.find(Severity::Warning, "copy", problem.to_owned(), advice);
        }
    }

    fn check_disk(&mut self) {
        let snapshot = self.log.snapshot.as_ref();
        let snapshot = snapshot
            .and_then(|snapshot| fs::metadata(self.path.join(snapshot)).ok())
            .map_or(0, |data| data.len());
        let needed = SEGMENTS_BYTES + snapshot;
        if self.free_bytes < needed {
            let problem = format!(
                "{} MiB are free, the node needs {} MiB",
                self.free_bytes >> 20,
                needed.div_ceil(1 << 20)
            );
            self.find(Severity::Warning, "disk", problem, "free some space");
        }
    }
}

/// Finds an entry with a correct checksum that the store would refuse to apply.
fn invalid_entry<T>(loaded: &Loaded<T>) -> Option<Damage> {
    let entries = loaded.entries_after_snapshot();
    let mut commands = entries.filter(|(_, it)| it.kind == EntryKind::Command);
    commands.find_map(|(index, entry)| {
        let reason = dqlite_store::check_entry(&entry.data).err()?;
        Some(Damage::new("log", format!("entry {index}: {reason}")))
    })
}

/// The process that uses the directory.
pub(crate) fn holder(path: &Path) -> io::Result<Option<String>> {
    Ok(lock_directory(path)?.err())
}

/// Locks the files of a stopped directory, or returns the process that uses it.
pub(crate) fn lock_directory(path: &Path) -> io::Result<Result<Vec<File>, String>> {
    let mut locks = Vec::new();
    for name in ["node.lock", "dqlite-lock"] {
        let mut file = match File::open(path.join(name)) {
            Ok(file) => file,
            Err(reason) if reason.kind() == io::ErrorKind::NotFound => continue,
            Err(reason) => return Err(reason),
        };
        match file.try_lock() {
            Ok(()) => locks.push(file),
            Err(TryLockError::WouldBlock) => {
                let holder = LockHolder::read(&mut file).map(LockHolder::describe);
                let unknown = "the node of another program".to_owned();
                return Ok(Err(holder.unwrap_or(unknown)));
            }
            Err(TryLockError::Error(reason)) => return Err(reason),
        }
    }
    Ok(Ok(locks))
}

/// The free space on the disk of `path`.
pub(crate) fn free(path: &Path) -> io::Result<u64> {
    let disk = statvfs(path)?;
    Ok(disk.blocks_available() * disk.fragment_size())
}

/// The size of a file without its holes.
pub(crate) fn used_bytes(file: &fs::Metadata) -> u64 {
    file.len().min(file.blocks() * 512)
}

/// Gives the directory `new` and its files to the owner of `directory`.
pub(crate) fn give_to_owner(new: &Path, directory: &Path) -> io::Result<()> {
    let owner = fs::metadata(directory)?;
    for entry in fs::read_dir(new)? {
        take_owner(&entry?.path(), &owner)?;
    }
    take_owner(new, &owner)?;
    fs::set_permissions(new, owner.permissions())
}

/// Gives a file the owner of `model`, and its group if this user may. After `install -d -o app`,
/// the owner is not in the group of its directory.
pub(crate) fn take_owner(path: &Path, model: &fs::Metadata) -> io::Result<()> {
    chown(path, Some(model.uid()), Some(model.gid()))
        .or_else(|_| chown(path, Some(model.uid()), None))
}

fn size(path: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(path)? {
        // A running node may delete the file meanwhile.
        bytes += entry?.metadata().map_or(0, |data| used_bytes(&data));
    }
    Ok(bytes)
}

fn text(path: &Path) -> io::Result<Option<String>> {
    match whole_file::read(path, Limit::SETTINGS) {
        Ok(text) => Ok(Some(String::from_utf8_lossy(&text).into_owned())),
        Err(reason) if reason.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(reason) if reason.kind() == io::ErrorKind::FileTooLarge => {
            Err(io::Error::other(format!("{} is {reason}", path.display())))
        }
        Err(reason) => Err(reason),
    }
}
