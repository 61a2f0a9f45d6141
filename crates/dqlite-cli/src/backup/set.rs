//! The backups of all databases: a directory with a file for each, and a manifest.
//!
//! Only the manifest has the names of the databases. They are arbitrary text, and never paths.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use dqlite_client::Config;
use dqlite_client::blocking::Admin;
use dqlite_client::internal::platform;
use dqlite_client::internal::whole_file::{self, Limit};
use serde::{Deserialize, Serialize};

use super::content::fullness_of;
use super::retention::{Contents, Fullness, INCOMPLETE, Series, name_part};
use super::revoked::Revoked;
use super::salvage::is_lost_page;
use crate::backup::{self, Backup, BackupOptions, From};
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Context as _, Failure, Result};
use crate::cli::progress::{Progress, Unit, counted};
use crate::cli::retry::patiently;
use crate::file::digest;
use crate::file::partial::{self, CleanOnce, PartialDirectory};

const MANIFEST: &str = "manifest.json";

/// A new set.
pub(crate) struct Written {
    pub(crate) directory: PathBuf,
    pub(crate) backups: Vec<(String, Backup)>,
    /// The databases that the set lacks, with the reasons.
    pub(crate) damaged: Vec<(String, Failure)>,
}

/// A finished set on the disk.
pub(crate) struct BackupSet {
    directory: PathBuf,
    manifest: Manifest,
    /// The position of each database in the manifest.
    positions: BTreeMap<String, usize>,
    /// The newest files of the damaged databases in other sets.
    replacements: OnceCell<BTreeMap<String, PathBuf>>,
}

#[derive(Default, Deserialize, Serialize)]
struct Manifest {
    databases: Vec<Entry>,
    /// The databases that were damaged, and so have no file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    damaged: Vec<String>,
}

#[derive(Deserialize, Serialize)]
struct Entry {
    name: String,
    file: String,
    sha256: String,
    /// Saves retention a look into each file of each set. Stored sets may lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fullness: Option<Fullness>,
}

/// Copies every database into a new directory, which appears when all are on the disk. If it
/// lacks a damaged database, its name gets the end [`INCOMPLETE`].
pub(crate) fn write(
    config: &Config,
    directory: &Path,
    options: &BackupOptions,
    progress: &mut Progress,
) -> Result<Written> {
    if directory.exists() {
        let text = format!("{} exists already", directory.display());
        return Err(Failure::unsafe_without_force(text));
    }
    let unwritten = |error| Failure::unwritten(directory, &error);
    let _clean_once = CleanOnce::begin();
    let partial = PartialDirectory::beside(directory)?;
    let unfinished = partial.path().join("set");
    let created = platform::private_directory().create(&unfinished);
    created.map_err(unwritten)?;
    let options = &BackupOptions {
        keeps_corrupt: false,
        ..options.clone()
    };

    let (mut manifest, mut backups, mut damaged) = (Manifest::default(), Vec::new(), Vec::new());
    let mut revoked = None;
    for (number, name) in (1..).zip(names(config, options)?) {
        let end = if options.compresses { ".lz4" } else { "" };
        let file = format!("{number}-{}.db{end}", name_part(&name));
        let own = config.clone().with_database(&name);
        // The names reach the disk with that of the manifest, before the set gets its own.
        let (path, publish) = (unfinished.join(&file), partial::publish_content);
        let backup = match backup::run_with(&own, &path, options, publish, &mut revoked, progress) {
            Ok(backup) => backup,
            Err(_) if names(config, options).is_ok_and(|now| !now.contains(&name)) => {
                progress.note(&format!("the database {name} was dropped meanwhile"));
                continue;
            }
            Err(error) if is_damage(&error) => {
                manifest.damaged.push(name.clone());
                damaged.push((name, error));
                continue;
            }
            Err(error) => return Err(error.context(format_args!("database {name}"))),
        };
        manifest.databases.push(Entry {
            name: name.clone(),
            file,
            sha256: backup.sha256.clone(),
            fullness: fullness_of(&backup.path).ok(),
        });
        backups.push((name, backup));
    }

    // A set without any file is written too. Its manifest tells retention to keep the last copies.
    let mut directory = directory.to_owned();
    if !damaged.is_empty() {
        directory.as_mut_os_string().push(INCOMPLETE);
    }
    for ((_, backup), entry) in backups.iter_mut().zip(&manifest.databases) {
        backup.path = directory.join(&entry.file);
    }

    let text = serde_json::to_string_pretty(&manifest).map_err(Failure::failed)?;
    let written = partial.path().join(MANIFEST);
    platform::create_private_file(&written)
        .and_then(|mut file| file.write_all((text + "\n").as_bytes()))
        .and_then(|()| partial::publish(&written, &unfinished.join(MANIFEST)))
        .and_then(|()| partial::publish(&unfinished, &directory))
        .map_err(unwritten)?;
    Ok(Written {
        directory,
        backups,
        damaged,
    })
}

/// The failure that lists the databases that a set lacks.
pub(crate) fn not_saved(damaged: &[(String, Failure)]) -> Failure {
    let mut lines = vec![format!(
        "{} not saved:",
        counted(damaged.len() as u64, "database")
    )];
    for (name, failure) in damaged {
        lines.push(format!(
            "  {name}: {}",
            failure.message.replace('\n', "\n    ")
        ));
    }
    Failure::damaged(lines.join("\n"))
}

/// Returns true if a node cannot read a database, or if the copy has failed its check.
pub(crate) fn is_damage(failure: &Failure) -> bool {
    failure.status == ExitStatus::Damaged || is_lost_page(failure)
}

/// The databases that have pages. Fails if there is none, so that no empty set replaces older ones.
fn names(config: &Config, options: &BackupOptions) -> Result<Vec<String>> {
    let listed = patiently(options.patience, || {
        let mut admin = Admin::new(config);
        Ok(match &options.from {
            From::Node(address) if !options.is_fresh => admin.databases_from(address.as_str())?,
            _ => admin.databases()?,
        })
    })?;
    let filled = listed.into_iter().filter(|database| database.bytes > 0);
    let names: Vec<String> = filled.map(|database| database.name).collect();
    if names.is_empty() {
        return Err(Failure::failed("the cluster has no database with content"));
    }
    Ok(names)
}

impl BackupSet {
    /// Opens the set in this directory, or else the newest of the sets in it that has a file.
    pub(crate) fn find(directory: &Path, progress: &mut Progress) -> Result<Self> {
        if directory.join(MANIFEST).exists() {
            return Self::open(directory);
        }
        let names = partial::names_in(directory);
        let names = names.context(directory.display())?;

        let mut damaged_later = BTreeSet::new();
        for (_, name) in Series::All.newest_first(&names) {
            let mut set = Self::open(&directory.join(name))?;
            if set.manifest.databases.is_empty() {
                damaged_later.extend(set.manifest.damaged);
                continue;
            }

            // The restore must not look complete, or current, for the databases of those sets.
            for database in &set.manifest.damaged {
                damaged_later.remove(database);
            }
            for database in damaged_later {
                if set.positions.contains_key(&database) {
                    progress.note(&format!(
                        "later backups of {database} have failed, because it was damaged; this \
                         restores the older {name}"
                    ));
                } else {
                    set.manifest.damaged.push(database);
                }
            }
            return Ok(set);
        }

        // The errors of an empty set name its damaged databases.
        match Series::All.newest(&names) {
            Some(name) => Self::open(&directory.join(name)),
            None => Err(Failure::failed(format!(
                "{} has neither a {MANIFEST} nor a directory that dqlite backup --all wrote",
                directory.display()
            ))),
        }
    }

    pub(crate) fn open(directory: &Path) -> Result<Self> {
        let path = directory.join(MANIFEST);
        let text = whole_file::read(&path, Limit::LIST).map_err(Failure::from);
        let manifest = text.and_then(|text| Manifest::parse(&text));
        let manifest = manifest.context(path.display())?;

        let names = manifest.databases.iter().map(|entry| entry.name.clone());
        Ok(Self {
            directory: directory.to_owned(),
            positions: names.zip(0..).collect(),
            manifest,
            replacements: OnceCell::new(),
        })
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(crate) fn names(&self) -> Vec<&str> {
        let entries = self.manifest.databases.iter();
        entries.map(|entry| entry.name.as_str()).collect()
    }

    /// The databases that the set lacks, because they were damaged.
    pub(crate) fn damaged(&self) -> &[String] {
        &self.manifest.damaged
    }

    /// The revoked names that are stored beside the files.
    pub(crate) fn revoked(&self) -> Result<Revoked> {
        let mut revoked = Revoked::default();
        for entry in &self.manifest.databases {
            revoked.add_those_of(&self.directory.join(&entry.file))?;
        }
        Ok(revoked)
    }

    /// The file of a database, after its checksum has matched.
    pub(crate) fn checked_file(&self, name: &str, progress: &mut Progress) -> Result<PathBuf> {
        let Some(entry) = self.entry(name) else {
            let replacements = self.replacements.get_or_init(|| self.find_replacements());
            let text = format!("this backup lacks {name}, because that database was damaged");
            return Err(Failure::damaged(match replacements.get(name) {
                Some(file) => format!("{text}; its newest backup is {}", file.display()),
                None => text,
            }));
        };

        progress.begin("reading", Unit::Bytes, 0);
        let path = self.directory.join(&entry.file);
        if digest::of_file(&path, progress).context(path.display())? != entry.sha256 {
            let text = format!("its checksum differs from that in {MANIFEST}");
            return Err(Failure::damaged(text).context(path.display()));
        }
        Ok(path)
    }

    /// The file of a database, which may be damaged.
    #[cfg(target_os = "linux")]
    pub(crate) fn file(&self, name: &str) -> Option<PathBuf> {
        Some(self.directory.join(&self.entry(name)?.file))
    }

    fn entry(&self, database: &str) -> Option<&Entry> {
        Some(&self.manifest.databases[*self.positions.get(database)?])
    }

    /// The file of each damaged database in the newest set of the same directory that has one.
    fn find_replacements(&self) -> BTreeMap<String, PathBuf> {
        let mut files = BTreeMap::new();
        let Some(parent) = self.directory.parent() else {
            return files;
        };

        let names = partial::names_in(&Path::new(".").join(parent)).unwrap_or_default();
        for (_, name) in Series::All.newest_first(&names) {
            let Ok(set) = Self::open(&parent.join(name)) else {
                continue;
            };
            for database in self.damaged() {
                if let Some(entry) = set.entry(database) {
                    let file = set.directory.join(&entry.file);
                    files.entry(database.clone()).or_insert(file);
                }
            }
            if files.len() == self.damaged().len() {
                break;
            }
        }
        files
    }

    pub(crate) fn contents(&self) -> Result<Contents> {
        let mut saved = BTreeMap::new();
        for entry in &self.manifest.databases {
            // A user may have taken the file away, or a removal of the set was interrupted.
            let path = self.directory.join(&entry.file);
            if !path.try_exists().context(path.display())? {
                continue;
            }

            let fullness = match entry.fullness {
                Some(fullness) => fullness,
                None => fullness_of(&path).context(path.display())?,
            };
            saved.insert(entry.name.clone(), fullness);
        }

        let damaged = self.manifest.damaged.clone();
        Ok(Contents { saved, damaged })
    }

    /// Removes the files of the set, and its directory unless that has others.
    pub(crate) fn remove(self) -> io::Result<()> {
        for entry in &self.manifest.databases {
            backup::remove(&self.directory.join(&entry.file))?;
        }
        fs::remove_file(self.directory.join(MANIFEST))?;
        match fs::remove_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
            removed => removed,
        }
    }
}

impl Manifest {
    fn parse(text: &[u8]) -> Result<Self> {
        let manifest: Self = serde_json::from_slice(text).map_err(Failure::damaged)?;
        for Entry { file, .. } in &manifest.databases {
            if Path::new(file).file_name() != Some(file.as_ref()) {
                let text = format!("{file:?} is not a file of this directory");
                return Err(Failure::damaged(text));
            }
        }

        let mut names = BTreeSet::new();
        let saved = manifest.databases.iter().map(|entry| &entry.name);
        for name in saved.chain(&manifest.damaged) {
            if !names.insert(name) {
                return Err(Failure::damaged(format!("{name:?} is listed twice")));
            }
            let checked = dqlite_proto::database_name::check_database(name);
            checked.map_err(|why| Failure::damaged(format!("{name:?}: {why}")))?;
        }
        Ok(manifest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_names_only_files_of_its_directory() {
        for (file, is_valid) in [
            ("1-app.db", true),
            ("../app.db", false),
            ("/etc/app.db", false),
            ("..", false),
            ("", false),
        ] {
            let text =
                format!(r#"{{"databases": [{{"name": "a", "file": "{file}", "sha256": ""}}]}}"#);
            assert_eq!(Manifest::parse(text.as_bytes()).is_ok(), is_valid, "{file}");
        }
    }
}
