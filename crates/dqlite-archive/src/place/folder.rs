//! An archive in a folder. Every change is on the disk when its call returns.

use std::fmt;
use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use dqlite_client::internal::platform;
use parking_lot::Mutex;

use super::{Deletion, Place, failed};
use crate::error::Result;

const UNFINISHED: &str = ".unfinished-";
/// An unfinished file of this age belongs to a process that was killed.
const ABANDONED_AFTER: Duration = Duration::from_hours(1);

/// The file with a random number, because the same path can be another folder on another machine.
const ID: &str = "id";

pub(super) struct Folder {
    path: PathBuf,
    /// The last id that was read. A folder that somebody has emptied gets it again.
    known_id: Mutex<Option<u64>>,
}

impl Folder {
    pub(super) const fn new(path: PathBuf) -> Self {
        Self {
            path,
            known_id: Mutex::new(None),
        }
    }

    /// Reads or creates the id; `None` if the folder has never allowed that.
    fn id(&self) -> Option<u64> {
        let mut known = self.known_id.lock();
        if matches!(self.get(ID), Ok(None)) {
            let id = known.unwrap_or_else(|| fastrand::u64(..));
            // An upload reports a failure. Another archiver may be first, so the file decides.
            let _ = self.create(ID, format!("{id:016x}\n").into());
        }

        if let Ok(Some(file)) = self.get(ID)
            && let Ok(id) = u64::from_str_radix(String::from_utf8_lossy(&file).trim(), 16)
        {
            *known = Some(id);
        }
        *known
    }
}

impl Place for Folder {
    fn name(&self) -> String {
        let path = std::path::absolute(&self.path).unwrap_or_else(|_| self.path.clone());
        let folder = Self::new(path);
        match self.id() {
            Some(id) => format!("{folder}#{id:016x}"),
            None => folder.to_string(),
        }
    }

    fn create(&self, name: &str, file: Bytes) -> Result<bool> {
        create(&self.path.join(name), &file).map_err(|error| failed("write", self, name, error))
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>> {
        let file = unless_missing(fs::read(self.path.join(name)).map(Bytes::from));
        file.map_err(|error| failed("read", self, name, error))
    }

    fn list(&self, directory: &str, _: &str) -> Result<Vec<String>> {
        list(&self.path.join(directory)).map_err(|error| failed("list", self, directory, error))
    }

    fn delete(&self, name: &str) -> Result<Deletion> {
        let path = self.path.join(name);
        let deleted = unless_missing(fs::remove_file(&path).and_then(|()| sync_name(&path)));
        deleted
            .map(|_| Deletion::Done)
            .map_err(|error| failed("delete", self, name, error))
    }
}

impl fmt::Display for Folder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.components().as_path().display().fmt(f)
    }
}

fn create(path: &Path, bytes: &[u8]) -> io::Result<bool> {
    let directory = parent(path);
    create_directory(directory)?;
    let mut file = tempfile::Builder::new()
        .prefix(UNFINISHED)
        .tempfile_in(directory)?;
    file.as_file_mut().write_all(bytes)?;
    file.as_file().sync_all()?;
    let is_new = match file.persist_noclobber(path) {
        Ok(_) => true,
        Err(failed) if failed.error.kind() == ErrorKind::AlreadyExists => false,
        Err(failed) => return Err(failed.error),
    };
    // An earlier attempt may have failed here.
    sync_name(path)?;
    Ok(is_new)
}

fn create_directory(path: &Path) -> io::Result<()> {
    let is_missing = |path: &&Path| *path != Path::new("") && !path.exists();
    let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    fs::create_dir_all(path)?;
    missing.into_iter().try_for_each(sync_name)
}

fn list(directory: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in unless_missing(fs::read_dir(directory))?
        .into_iter()
        .flatten()
    {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if !name.starts_with(UNFINISHED) {
            names.push(name);
        } else if age().is_some_and(|age| age > ABANDONED_AFTER) {
            // A reader may lack the permission.
            let _ = fs::remove_file(entry.path());
        }
    }
    Ok(names)
}

fn sync_name(path: &Path) -> io::Result<()> {
    match platform::sync_directory(parent(path)) {
        // Some network file systems cannot sync a directory.
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}

fn parent(path: &Path) -> &Path {
    let named = path.parent().filter(|parent| *parent != Path::new(""));
    named.unwrap_or(Path::new("."))
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
