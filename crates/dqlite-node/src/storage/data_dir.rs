//! The data directory: its lock, the meaning of its files, and how they are written.
//!
//! The section "The data directory" of `docs/development/internals.md` lists all files.
//!
//! This module writes a file under a temporary name, syncs it and renames it. So the file is
//! complete or absent.
//!
//! A spare holds no raft data. So an identity without raft files only means lost data if the node
//! was a voter or a stand-by; the directory of a spare starts as it is. Raft data without its
//! metadata files is never started, because raft would begin at term 0 over entries of later
//! terms; see [`dqlite_log`].

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use dqlite_client::internal::whole_file::{self, Limit};
use dqlite_client::node_store::{NodeStore as _, YamlFile};
use dqlite_log::{SystemDirectory, names};
use dqlite_proto::{NodeInfo, Role};

use crate::error::{HostError, StartRefusal};
use crate::storage::format_mark::{self, Mark};
use crate::storage::info_yaml::StoredIdentity;
use crate::storage::lock::NodeLock;
use crate::time::unix_ms;

pub(crate) const CLUSTER_ID_FILE: &str = "cluster-id";
pub(crate) const CONSOLE_KEY_FILE: &str = "console.key";
/// libdqlite silently cuts longer paths when it appends file names.
const MAX_PATH_BYTES: usize = 894;

/// A locked data directory.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    lock: NodeLock,
    members: YamlFile,
}

/// The relevant contents of a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirectoryContents {
    /// `info.yaml`.
    pub info: Option<StoredIdentity>,
    /// `cluster.yaml`.
    pub cluster: Option<Vec<NodeInfo>>,
    /// True if `join` exists.
    pub join: bool,
    /// True if `forming` exists.
    pub forming: bool,
    /// The content of `left`.
    pub left: Option<String>,
    /// True if metadata, closed segments or snapshots of raft exist.
    pub raft: bool,
}

/// The configured identity.
#[derive(Clone, Copy, Debug)]
pub struct ConfiguredIdentity<'a> {
    /// The advertised address.
    pub address: &'a str,
    /// The id, if one is configured.
    pub id: Option<u64>,
    /// True if other nodes are configured, which may know this one.
    pub listed: bool,
}

/// How to start the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartPlan {
    /// The directory is empty: create or join a cluster.
    First,
    /// The data of this identity is gone: rename its files, then create or join a cluster.
    Lost {
        /// The lost identity.
        id: u64,
    },
    /// Start raft at once with this identity.
    Restart {
        /// The identity on disk.
        info: StoredIdentity,
        /// The last known members; may be empty.
        members: Vec<NodeInfo>,
        /// True if the cluster has not added the node yet.
        joining: bool,
    },
    /// Change the address in raft's log, because this seems to be the only member.
    NewAddress {
        /// The identity on disk, with the old address.
        info: StoredIdentity,
        /// The last known members: only this node.
        members: Vec<NodeInfo>,
    },
}

impl StartPlan {
    /// The last known members.
    pub(crate) fn members(&self) -> &[NodeInfo] {
        match self {
            Self::Restart { members, .. } | Self::NewAddress { members, .. } => members,
            Self::First | Self::Lost { .. } => &[],
        }
    }
}

/// Decides how to start from the files of the directory.
pub fn plan(
    contents: DirectoryContents,
    wanted: ConfiguredIdentity<'_>,
) -> Result<StartPlan, StartRefusal> {
    if let Some(left) = contents.left {
        return Err(StartRefusal::Left { left });
    }
    let Some(info) = contents.info else {
        return if contents.raft {
            Err(StartRefusal::NoIdentity)
        } else {
            Ok(StartPlan::First)
        };
    };
    // A node that has met others may have had to take another id than the configured one.
    let has_peers = wanted.listed || contents.cluster.iter().flatten().any(|it| it.id != info.id);
    let has_kept_id = is_bootstrap(info.id) && !has_peers;
    if let Some(id) = wanted.id.filter(|id| has_kept_id && *id != info.id) {
        return Err(StartRefusal::OtherId {
            found: info.id,
            wanted: id,
        });
    }
    if crate::config::address::canonical(&info.address)
        != crate::config::address::canonical(wanted.address)
    {
        let members = contents.cluster.unwrap_or_default();
        let is_own = |member: &NodeInfo| member.id == info.id && member.role == Role::Voter;
        let is_alone = !members.is_empty() && members.iter().all(is_own);
        if is_alone && contents.raft && !contents.join {
            return Ok(StartPlan::NewAddress { info, members });
        }
        return Err(StartRefusal::OtherAddress {
            found: info.address,
            wanted: wanted.address.to_owned(),
        });
    }
    if contents.join && is_bootstrap(info.id) {
        return Err(StartRefusal::BootstrapJoins);
    }
    let members = contents.cluster.unwrap_or_default();
    if !contents.raft && !contents.join && !contents.forming {
        // A node that has always been a spare has no data to lose.
        let spare = |member: &NodeInfo| member.id == info.id && member.role == Role::Spare;
        return match (members.iter().any(spare), wanted.listed) {
            (true, _) => Ok(StartPlan::Restart {
                info,
                members,
                joining: true,
            }),
            (false, true) => Ok(StartPlan::Lost { id: info.id }),
            (false, false) => Err(StartRefusal::NoData { id: info.id }),
        };
    }
    match (contents.raft, contents.join) {
        (false, false) => Ok(StartPlan::First),
        _ => Ok(StartPlan::Restart {
            info,
            members,
            joining: contents.join,
        }),
    }
}

/// Raft creates a new cluster in an empty directory if it has one of these ids.
pub const BOOTSTRAP_IDS: [u64; 2] = [0x2dc1_7185_8c31_55be, 1];

/// Returns true if raft creates a cluster with this id.
pub fn is_bootstrap(id: u64) -> bool {
    BOOTSTRAP_IDS.contains(&id)
}

impl DataDir {
    /// Creates the directory if necessary, and locks it for this process.
    ///
    /// Waits for a process that is stopping. If any other process uses the directory, this fails
    /// soon.
    pub fn open(path: &Path, address: &str) -> Result<Self, HostError> {
        let fail = |reason: io::Error| HostError::data_dir(path, &reason);
        let path = std::path::absolute(path).map_err(fail)?;
        let bytes = path.as_os_str().len();
        if bytes > MAX_PATH_BYTES {
            let text = format!("the path has {bytes} bytes, raft's limit is {MAX_PATH_BYTES}");
            return Err(HostError::data_dir(&path, &io::Error::other(text)));
        }
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&path)
            .map_err(fail)?;
        let lock = NodeLock::acquire(&path, address)?;
        let members = YamlFile::new(path.join("cluster.yaml"), true);
        let directory = Self {
            path,
            lock,
            members,
        };
        directory.undo_interrupted_bootstrap().map_err(fail)?;
        Ok(directory)
    }

    /// Raft writes its term before its first entry. With only the term, it never has members.
    fn undo_interrupted_bootstrap(&self) -> io::Result<()> {
        let names = SystemDirectory::names(&self.path)?;
        let of_raft = names.iter().filter(|name| names::is_of_raft(name));
        let [first_term, _] = names::METADATA;
        if names.contains("forming") && !names.contains("join") && of_raft.eq([first_term]) {
            self.remove(first_term)?;
        }
        Ok(())
    }

    /// The absolute path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Tells waiting processes that the directory will be free soon.
    pub fn draining(&self) {
        self.lock.draining();
    }

    /// Reads everything that decides how to start.
    pub fn read(&self) -> Result<DirectoryContents, HostError> {
        let info = self
            .text("info.yaml")?
            .map(|text| StoredIdentity::parse(&text))
            .transpose();
        let info = info.map_err(|reason| self.damaged("info.yaml", &reason))?;
        let members = self
            .members
            .path()
            .exists()
            .then(|| self.members.get())
            .transpose();
        let members =
            members.map_err(|reason| self.damaged("cluster.yaml", &reason.to_string()))?;
        Ok(DirectoryContents {
            info,
            cluster: members,
            join: self.path.join("join").exists(),
            forming: self.path.join("forming").exists(),
            left: self.text("left")?,
            raft: self
                .has_raft()
                .map_err(|reason| HostError::data_dir(&self.path, &reason))?,
        })
    }

    /// Writes the identity of a first start. `info.yaml` comes last, because it completes the
    /// start.
    pub fn found(
        &self,
        info: &StoredIdentity,
        members: &[NodeInfo],
        join: bool,
    ) -> Result<(), HostError> {
        let fail = |reason: io::Error| HostError::data_dir(&self.path, &reason);
        // The file names its node, but all first nodes have the same id.
        self.remove(CLUSTER_ID_FILE).map_err(fail)?;
        self.write("forming", b"").map_err(fail)?;
        if join {
            self.write("join", b"")
        } else {
            self.remove("join")
        }
        .map_err(fail)?;
        self.write_members(members)
            .map_err(|reason| fail(io::Error::other(reason)))?;

        // A node that has changed its address keeps its log.
        let directory = SystemDirectory::at(&self.path).map_err(fail)?;
        let has_differences = format_mark::is_set(&directory, Mark::Differences).map_err(fail)?;
        let text = format_mark::render(info, |mark| match mark {
            Mark::PageFile => self.path.join(names::PAGES).exists(),
            Mark::Differences => has_differences,
        });
        self.write("info.yaml", text.as_bytes()).map_err(fail)
    }

    /// Call this after the first start of raft.
    pub fn formed(&self) -> Result<(), HostError> {
        self.remove("forming")
            .map_err(|reason| HostError::data_dir(&self.path, &reason))
    }

    /// Renames the files of an identity whose data is gone.
    pub fn set_aside(&self) -> Result<(), HostError> {
        let now = unix_ms();
        let names = SystemDirectory::names(&self.path);
        let names = names.map_err(|reason| HostError::data_dir(&self.path, &reason))?;
        // Raft would load open segments under the next identity.
        let open = names::segments(&names)
            .into_iter()
            .map(|name| (format!("lost-{now}-{name}"), name.to_string()));
        let own = [names::PAGES, "cluster.yaml", "info.yaml"]
            .map(|it| (format!("{it}.lost-{now}"), it.into()));
        for (new, name) in open.chain(own) {
            let old = self.path.join(name);
            match fs::rename(&old, self.path.join(new)) {
                Err(reason) if reason.kind() != io::ErrorKind::NotFound => {
                    return Err(HostError::data_dir(&old, &reason));
                }
                _ => {}
            }
        }
        self.sync()
            .map_err(|reason| HostError::data_dir(&self.path, &reason))
    }

    /// Call this when the cluster has added the node; `members` includes it.
    pub fn joined(&self, members: &[NodeInfo]) -> io::Result<()> {
        // Without `join`, only this list shows that a directory without data belongs to a spare.
        self.write_members(members).map_err(io::Error::other)?;
        self.remove("join")
    }

    /// Stores the last known members. A list without voters is ignored.
    pub fn write_members(&self, members: &[NodeInfo]) -> Result<(), dqlite_client::Error> {
        self.members.set(members)
    }

    /// Marks the directory so that it does not start again.
    pub fn left(&self, mark: &serde_json::Value) -> io::Result<()> {
        self.write("left", mark.to_string().as_bytes())
    }

    /// Call this when a node that had left has a new identity.
    pub(crate) fn returned(&self) -> Result<(), HostError> {
        self.remove("left")
            .map_err(|reason| HostError::data_dir(&self.path, &reason))
    }

    fn text(&self, name: &str) -> Result<Option<String>, HostError> {
        let path = self.path.join(name);
        match whole_file::read_text(&path, Limit::SETTINGS) {
            Ok(text) => Ok(Some(text)),
            Err(reason) if reason.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(reason) if reason.kind() == io::ErrorKind::FileTooLarge => {
                Err(self.damaged(name, &reason.to_string()))
            }
            Err(reason) => Err(HostError::data_dir(&path, &reason)),
        }
    }

    fn damaged(&self, name: &str, reason: &str) -> HostError {
        HostError::Damaged {
            path: self.path.join(name),
            reason: reason.to_owned(),
        }
    }

    /// Returns true if metadata, closed segments or snapshots of raft exist.
    pub(crate) fn has_raft(&self) -> io::Result<bool> {
        let names = SystemDirectory::names(&self.path)?;
        Ok(names.iter().any(|name| names::is_of_member(name)))
    }

    pub(crate) fn write(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let temporary = self
            .path
            .join(format!(".{name}.{}.new", std::process::id()));
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let written = options.open(&temporary).and_then(|mut file| {
            file.write_all(content)?;
            file.sync_all()
        });
        let renamed = written.and_then(|()| fs::rename(&temporary, self.path.join(name)));
        if renamed.is_err() {
            // The first error is reported. The next attempt overwrites a leftover.
            let _ = fs::remove_file(&temporary);
        }
        renamed.and_then(|()| self.sync())
    }

    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.path.join(name)) {
            Err(reason) if reason.kind() != io::ErrorKind::NotFound => Err(reason),
            _ => self.sync(),
        }
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }
}

/// Replaces a file whose loss in a power failure does no harm.
pub(crate) fn write_unsynced(file: &Path, content: &[u8]) -> io::Result<()> {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let temporary = file.with_file_name(format!(".{name}.new"));

    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    options.open(&temporary)?.write_all(content)?;
    fs::rename(temporary, file)
}
