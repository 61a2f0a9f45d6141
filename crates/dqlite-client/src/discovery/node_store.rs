//! Stores for the members of a cluster: in memory, or in go-dqlite's `cluster.yaml`.

use std::fmt;
use std::sync::{Mutex, PoisonError};

use dqlite_proto::{NodeInfo, Role};

use crate::error::Result;

#[cfg(feature = "yaml")]
pub use yaml::{YamlFile, parse_yaml, render_yaml};

/// Stores the members of a cluster between searches.
pub trait NodeStore: Send + Sync + fmt::Debug {
    /// The last known members; empty if there are none.
    fn get(&self) -> Result<Vec<NodeInfo>>;

    /// Stores `members`. A list without a voter is ignored, because no cluster is without one.
    fn set(&self, members: &[NodeInfo]) -> Result<()>;
}

/// Returns true if the list contains a voter.
fn has_voter(members: &[NodeInfo]) -> bool {
    members.iter().any(|member| member.role == Role::Voter)
}

/// A store in memory.
#[derive(Debug, Default)]
pub struct InMemoryNodeStore(Mutex<Vec<NodeInfo>>);

impl InMemoryNodeStore {
    /// Creates a store that contains `members`.
    pub const fn new(members: Vec<NodeInfo>) -> Self {
        Self(Mutex::new(members))
    }
}

impl NodeStore for InMemoryNodeStore {
    fn get(&self) -> Result<Vec<NodeInfo>> {
        Ok(self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone())
    }

    fn set(&self, members: &[NodeInfo]) -> Result<()> {
        if has_voter(members) {
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = members.to_vec();
        }
        Ok(())
    }
}

#[cfg(feature = "yaml")]
mod yaml {
    use std::fmt::Write as _;
    use std::fs::File;
    use std::io::Write as _;
    use std::path::{Path, PathBuf};
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::{Mutex, PoisonError};
    use std::time::SystemTime;

    use dqlite_proto::{NodeInfo, Role};
    use serde::Deserialize;

    use super::{NodeStore, has_voter};
    use crate::discovery::info_yaml::from_yaml;
    use crate::error::{Error, Result};
    use crate::platform;
    use crate::support::whole_file::Limit;

    const MAX_MEMBERS: usize = 10_000;

    /// The number of files that this process has begun to write.
    static WRITES: AtomicU64 = AtomicU64::new(0);

    /// A YAML file of members, compatible with go-dqlite.
    ///
    /// A changed file is read again. Writing replaces the whole file, so readers never see a
    /// partial one.
    #[derive(Debug)]
    pub struct YamlFile {
        path: PathBuf,
        save: bool,
        seen: Mutex<Option<(SystemTime, Vec<NodeInfo>)>>,
    }

    impl YamlFile {
        /// Uses the file at `path`, or `cluster.yaml` in it if that is a directory. Without `save`
        /// the file is never written.
        pub fn new(path: impl Into<PathBuf>, save: bool) -> Self {
            let mut path = path.into();
            if path.is_dir() {
                path.push("cluster.yaml");
            }
            Self {
                path,
                save,
                seen: Mutex::new(None),
            }
        }

        /// The path of the file.
        pub fn path(&self) -> &Path {
            &self.path
        }

        fn wrong(&self, why: impl std::fmt::Display) -> Error {
            Error::config(format!("node store {}: {why}", self.path.display()))
        }

        fn read(&self) -> Result<(SystemTime, Vec<NodeInfo>)> {
            let io = |error| self.wrong(crate::error::reason(&error));
            let file = File::open(&self.path).map_err(io)?;
            let changed = file
                .metadata()
                .and_then(|data| data.modified())
                .map_err(io)?;
            let text = Limit::SETTINGS.read_text(file).map_err(io)?;
            Ok((changed, parse(&text).map_err(|why| self.wrong(why))?))
        }

        fn write(&self, text: &str) -> std::io::Result<()> {
            let folder = self
                .path
                .parent()
                .filter(|path| !path.as_os_str().is_empty());
            let folder = folder.unwrap_or_else(|| Path::new("."));
            let name = self.path.file_name().unwrap_or_default().to_string_lossy();
            // The connections of a pool find new members at the same time, each on its thread.
            let (process, write) = (std::process::id(), WRITES.fetch_add(1, Ordering::Relaxed));
            let new = folder.join(format!(".{name}.{process}.{write}.new"));

            let mut options = platform::private_file();
            options.write(true).create(true).truncate(true);
            let mut file = options.open(&new)?;

            let written = file
                .write_all(text.as_bytes())
                .and_then(|()| file.sync_all())
                .and_then(|()| std::fs::rename(&new, &self.path))
                .and_then(|()| platform::sync_directory(folder));
            if written.is_err() {
                // Report the first error, not this one.
                let _ = std::fs::remove_file(&new);
            }
            written
        }
    }

    impl NodeStore for YamlFile {
        fn get(&self) -> Result<Vec<NodeInfo>> {
            let changed = std::fs::metadata(&self.path)
                .and_then(|data| data.modified())
                .ok();
            let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some((at, members)) = seen.as_ref()
                && changed == Some(*at)
            {
                return Ok(members.clone());
            }
            let (at, members) = self.read()?;
            *seen = Some((at, members.clone()));
            Ok(members)
        }

        fn set(&self, members: &[NodeInfo]) -> Result<()> {
            if !self.save || !has_voter(members) || self.get().is_ok_and(|known| known == members) {
                return Ok(());
            }
            self.write(&render_yaml(members))
                .map_err(|error| self.wrong(crate::error::reason(&error)))
        }
    }

    /// Returns the text of a `cluster.yaml`, with the same bytes as go-dqlite writes.
    pub fn render_yaml(members: &[NodeInfo]) -> String {
        let mut text = String::new();
        for member in members {
            let quote = if member.address.starts_with(['[', '@']) {
                "'"
            } else {
                ""
            };
            let (id, address, role) = (member.id, &member.address, member.role.to_wire());
            // Writing to a string cannot fail.
            let _ = write!(
                text,
                "- ID: {id}\n  Address: {quote}{address}{quote}\n  Role: {role}\n"
            );
        }
        text
    }

    /// Parses the text of a `cluster.yaml`. Accepts keys in any order and case, role names, quotes,
    /// comments, missing roles, non-breaking spaces and a byte order mark. Of two entries with one
    /// address the first one counts.
    pub fn parse_yaml(text: &str) -> Result<Vec<NodeInfo>> {
        parse(text).map_err(Error::config)
    }

    fn parse(text: &str) -> Result<Vec<NodeInfo>, String> {
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        // Text that was copied from a web page may have non-breaking spaces.
        let text = text.replace('\u{a0}', " ");
        let entries: Option<Vec<Entry>> = from_yaml(&text)?;
        let entries = entries.unwrap_or_default();
        if entries.len() > MAX_MEMBERS {
            return Err(format!("holds more than {MAX_MEMBERS} members"));
        }

        let known = entries.iter().any(|entry| entry.id != 0);
        let mut members: Vec<NodeInfo> = Vec::with_capacity(entries.len());
        for (at, Entry { id, address, role }) in entries.into_iter().enumerate() {
            let nth = at + 1;
            if address.is_empty() {
                return Err(format!("entry {nth} has no address"));
            }
            if known && id == 0 {
                return Err(format!(
                    "entry {nth} ({address}) has no id while others have one"
                ));
            }
            if members.iter().any(|member| member.address == address) {
                continue;
            }
            if id != 0 && members.iter().any(|member| member.id == id) {
                return Err(format!("entry {nth} ({address}) is there twice"));
            }
            let role = role.0;
            members.push(NodeInfo { id, address, role });
        }
        Ok(members)
    }

    #[derive(Deserialize)]
    struct Entry {
        #[serde(alias = "ID", alias = "Id", default)]
        id: u64,
        #[serde(alias = "Address", alias = "ADDRESS", default)]
        address: String,
        #[serde(alias = "Role", alias = "ROLE", default)]
        role: RoleText,
    }

    #[derive(Deserialize)]
    #[serde(try_from = "String")]
    struct RoleText(Role);

    impl Default for RoleText {
        fn default() -> Self {
            Self(Role::Voter)
        }
    }

    impl TryFrom<String> for RoleText {
        type Error = String;

        fn try_from(text: String) -> Result<Self, String> {
            match text.to_ascii_lowercase().as_str() {
                "0" | "voter" => Ok(Self(Role::Voter)),
                "1" | "stand-by" | "standby" => Ok(Self(Role::StandBy)),
                "2" | "spare" => Ok(Self(Role::Spare)),
                _ => Err(format!("{text:?} is not a role")),
            }
        }
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        /// A file that go-dqlite wrote.
        const GOLDEN: &str = "- ID: 3297041220608546238\n  Address: 127.0.0.1:9001\n  Role: 0\n\
                              - ID: 12840274112312984451\n  Address: '[::1]:9002'\n  Role: 2\n";

        fn members() -> Vec<NodeInfo> {
            let member = |id, address: &str, role| NodeInfo {
                id,
                address: address.to_owned(),
                role,
            };
            vec![
                member(3_297_041_220_608_546_238, "127.0.0.1:9001", Role::Voter),
                member(12_840_274_112_312_984_451, "[::1]:9002", Role::Spare),
            ]
        }

        #[test]
        fn yaml_matches_go_dqlite() {
            assert_eq!(render_yaml(&members()), GOLDEN);
            assert_eq!(parse(GOLDEN), Ok(members()));
        }

        #[test]
        fn yaml_spellings_are_accepted() {
            let text =
                "# ours\n- address: \"h:1\"\n  role: stand-by\n  id: 7\n- {ID: 8, Address: i:2}\n";
            let read = parse(text).unwrap();
            assert_eq!(read[0].role, Role::StandBy);
            assert_eq!((read[1].id, read[1].role), (8, Role::Voter));
            assert_eq!(parse(""), Ok(vec![]));
            let marked = format!("\u{feff}{GOLDEN}");
            assert_eq!(parse_yaml(&marked).unwrap(), members());
            let copied = GOLDEN.replace(' ', "\u{a0}");
            assert_eq!(parse_yaml(&copied).unwrap(), members());
            let twice = "- {ID: 1, Address: a}\n- {ID: 2, Address: a}\n";
            let read = parse_yaml(twice).unwrap();
            assert_eq!((read.len(), read[0].id), (1, 1));
        }

        #[test]
        fn contradictory_members_are_rejected() {
            for (text, why) in [
                (
                    "- {ID: 1, Address: a}\n- {ID: 1, Address: b}\n",
                    "entry 2 (b) is there twice",
                ),
                (
                    "- {ID: 1, Address: a}\n- {Address: b}\n",
                    "entry 2 (b) has no id",
                ),
                ("- {ID: 1}\n", "entry 1 has no address"),
                ("- {ID: 1, Address: a, Role: 9}\n", "is not a role"),
            ] {
                let error = parse(text).unwrap_err();
                assert!(error.contains(why), "{text}: {error}");
            }
        }

        #[test]
        fn store_detects_external_changes() {
            let folder = tempfile::tempdir().unwrap();
            let store = YamlFile::new(folder.path(), true);
            assert!(store.get().is_err());
            store.set(&members()).unwrap();
            assert_eq!(std::fs::read_to_string(store.path()).unwrap(), GOLDEN);
            let other = YamlFile::new(store.path(), true);
            other.set(&members()[..1]).unwrap();
            let file = File::options().write(true).open(store.path()).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
            assert_eq!(store.get().unwrap(), members()[..1]);
            store.set(&[]).unwrap();
            store.set(&members()[1..]).unwrap();
            assert_eq!(
                store.get().unwrap(),
                members()[..1],
                "a list without voters is ignored"
            );
            assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
        }

        #[test]
        fn threads_save_members_at_the_same_time() {
            let folder = tempfile::tempdir().unwrap();
            let store = YamlFile::new(folder.path(), true);
            let save = |thread: u64| {
                for round in 0..20 {
                    let mut members = members();
                    members[0].id = 1 + thread * 100 + round;
                    store.set(&members).unwrap();
                    assert_eq!(store.get().unwrap().len(), 2);
                }
            };

            std::thread::scope(|scope| {
                for thread in 0..4 {
                    scope.spawn(move || save(thread));
                }
            });
        }

        #[test]
        fn read_only_store_never_writes() {
            let folder = tempfile::tempdir().unwrap();
            let store = YamlFile::new(folder.path().join("cluster.yaml"), false);
            store.set(&members()).unwrap();
            assert!(!store.path().exists());
        }
    }
}
