//! Moves the pins of the lock file to the packages that sid has today.

use std::collections::BTreeMap;

use crate::Result;
use crate::index::Index;
use crate::lock::{Lock, Package};
use crate::search::Search;

/// The lock file that the mirror's signed indexes give.
#[derive(Debug)]
pub struct PinMove {
    lock: Lock,
    /// One line for each package or key that differs from the present lock file.
    pub changes: Vec<String>,
}

impl PinMove {
    /// Compares the lock file with the mirror.
    ///
    /// Fails if a package is older than its pin, or of another series. A person must then decide.
    pub fn plan(search: &Search) -> Result<Self> {
        let old = Lock::current()?;
        let mut indexes = BTreeMap::new();
        for package in &old.packages {
            let architecture = package.architecture.as_str();
            if !indexes.contains_key(architecture) {
                indexes.insert(architecture, search.index(architecture)?);
            }
        }

        let (mut packages, mut changes) = (Vec::new(), Vec::new());
        for locked in &old.packages {
            let current = indexes[locked.architecture.as_str()].package(locked.library)?;
            if current != *locked {
                let name = locked.file_name();
                current.check_succeeds(locked).map_err(|error| {
                    format!(
                        "cannot replace {name}: {error}. If the mirror is behind, name another in \
                         DQLITE_DEBIAN_MIRROR. For a new series, read its changes, and then edit \
                         Library::series"
                    )
                })?;
                changes.push(format!("{name} becomes {}", current.version));
            }
            packages.push(current);
        }

        check_processors_agree(&packages)?;

        // A mirror that changes during this run could give files that no snapshot has together.
        let dates: Vec<String> = indexes.values().map(Index::date).collect::<Result<_>>()?;
        let index = indexes.values().next().ok_or("packages.lock is empty")?;
        if dates.iter().any(|date| *date != dates[0]) {
            return Err("the mirror has changed meanwhile; try again".into());
        }

        // Debian adds a key with each of its releases, and later stops to use the oldest.
        let mut keys = index.signers.clone();
        keys.sort();
        for key in keys.iter().filter(|key| !old.keys.contains(key)) {
            changes.push(format!("Debian also signs with the key {key}"));
        }

        let date = index.date()?;
        let lock = Lock {
            date,
            keys,
            packages,
        };
        Ok(Self { lock, changes })
    }

    /// Returns the text of the lock file, after each of its packages was fetched and checked.
    pub fn checked_text(&self, search: &Search) -> Result<String> {
        for package in &self.lock.packages {
            search.content(package)?;
        }
        Ok(self.lock.to_string())
    }
}

/// Fails if Debian has built a new version for one processor, and not yet for the other.
fn check_processors_agree(packages: &[Package]) -> Result<()> {
    // A rebuild for one processor alone appends `+b1` to the version, and has the same source.
    let source = |package: &Package| package.version.split("+b").next().map(str::to_owned);

    for package in packages {
        let differs =
            |it: &&Package| it.library == package.library && source(it) != source(package);
        if let Some(other) = packages.iter().find(differs) {
            let (one, other) = (package.file_name(), other.file_name());
            return Err(format!("sid has {one}, but {other}; try again tomorrow").into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processors_may_differ_only_by_a_rebuild() {
        let mut packages = Package::all_locked().unwrap();
        check_processors_agree(&packages).unwrap();

        packages[0].version.push_str("+b7");
        check_processors_agree(&packages).unwrap();

        packages[0].version = "1.18.99-1".to_owned();
        let error = check_processors_agree(&packages).unwrap_err();
        assert!(error.to_string().contains("1.18.99-1"), "{error}");
    }
}
