//! The lock file: which package holds each library.

use std::fmt;

use crate::{Result, check_sha256, version};

const LOCK: &str = include_str!("../packages.lock");
const HEADING: &str = "\
# Debian's packages whose static libraries are linked. `make move-pins` writes this file.
# date: a day on which the suite sid had all these files. A snapshot archive is asked for that day.
# key: the fingerprint of a key with which Debian signs sid. A newer package needs its signature.
# Other lines: package, version, architecture, directory in a mirror, SHA-256.
";

/// The content of `packages.lock`.
#[derive(Debug)]
pub(crate) struct Lock {
    /// Such as `2026-10-30`.
    pub(crate) date: String,
    pub(crate) keys: Vec<String>,
    pub(crate) packages: Vec<Package>,
}

impl Lock {
    /// The lock file of this crate.
    pub(crate) fn current() -> Result<Self> {
        Self::parse(LOCK)
    }

    fn parse(text: &str) -> Result<Self> {
        let (mut date, mut keys, mut packages) = (None, Vec::new(), Vec::new());
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let not_understood = || format!("packages.lock has an unknown line: {line}");
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                [] => {}
                ["date", day] => date = Some(day.to_owned()),
                ["key", fingerprint] => keys.push(fingerprint.to_owned()),
                [name, version, architecture, directory, sha256] => packages.push(Package {
                    library: Library::in_package(name).ok_or_else(not_understood)?,
                    version: version.to_owned(),
                    architecture: architecture.to_owned(),
                    directory: directory.to_owned(),
                    sha256: sha256.to_owned(),
                }),
                _ => return Err(not_understood().into()),
            }
        }

        Ok(Self {
            date: date.ok_or("packages.lock has no date")?,
            keys,
            packages,
        })
    }
}

impl fmt::Display for Lock {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "{HEADING}date {}", self.date)?;
        for key in &self.keys {
            writeln!(out, "key {key}")?;
        }

        for package in &self.packages {
            let (name, version) = (package.library.package(), &package.version);
            let (directory, sha256) = (&package.directory, &package.sha256);
            let architecture = &package.architecture;
            writeln!(
                out,
                "{name:14} {version:10} {architecture} {directory:21} {sha256}"
            )?;
        }
        Ok(())
    }
}

/// A static library from Debian.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Library {
    /// Canonical's libdqlite. A node links its raft.
    Dqlite,
    /// libuv. Only the upstream node of the tests links it.
    Uv,
    /// SQLite.
    Sqlite,
    /// LZ4. Only the upstream node of the tests links it.
    Lz4,
    /// xxHash, which LZ4 needs.
    Xxhash,
}

impl Library {
    /// The libraries in a node.
    pub const OF_A_NODE: [Self; 2] = [Self::Dqlite, Self::Sqlite];

    /// The name for the linker: the archive is `libNAME.a`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Dqlite => "dqlite",
            Self::Uv => "uv",
            Self::Sqlite => "sqlite3",
            Self::Lz4 => "lz4",
            Self::Xxhash => "xxhash",
        }
    }

    /// The name of the archive.
    pub fn archive(self) -> String {
        format!("lib{}.a", self.name())
    }

    pub(crate) fn package(self) -> String {
        match self {
            Self::Uv => "libuv1-dev".to_owned(),
            _ => format!("lib{}-dev", self.name()),
        }
    }

    fn in_package(name: &str) -> Option<Self> {
        let all = [
            Self::Dqlite,
            Self::Uv,
            Self::Sqlite,
            Self::Lz4,
            Self::Xxhash,
        ];
        all.into_iter().find(|library| library.package() == name)
    }

    /// How the versions begin that have the same binary interface as the locked one.
    pub(crate) fn series(self) -> &'static str {
        match self {
            Self::Dqlite => "1.18.",
            Self::Uv | Self::Lz4 => "1.",
            Self::Sqlite => "3.",
            Self::Xxhash => "0.8.",
        }
    }
}

/// One file in a mirror of Debian.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Package {
    /// The library in it.
    pub library: Library,
    /// Debian's version, such as `1.18.7-1`.
    pub version: String,
    /// `amd64` or `arm64`.
    pub architecture: String,
    /// Its directory in a mirror.
    pub directory: String,
    /// Its checksum, in hexadecimal.
    pub sha256: String,
}

impl Package {
    /// Looks `library` up in the lock file.
    pub fn locked(library: Library, architecture: &str) -> Result<Self> {
        for package in Lock::current()?.packages {
            if package.library == library && package.architecture == architecture {
                return Ok(package);
            }
        }

        let name = library.package();
        Err(format!("packages.lock has no {name} for {architecture}").into())
    }

    /// All packages of the lock file, for each processor.
    pub fn all_locked() -> Result<Vec<Self>> {
        Ok(Lock::current()?.packages)
    }

    /// The name of the file.
    pub fn file_name(&self) -> String {
        let name = self.library.package();
        format!("{name}_{}_{}.deb", self.version, self.architecture)
    }

    /// The version without Debian's revision.
    pub(crate) fn upstream_version(&self) -> &str {
        version::split(&self.version).0
    }

    /// Fails unless `content` has the checksum of this package.
    pub(crate) fn check(&self, content: &[u8]) -> Result<()> {
        check_sha256(content, &self.sha256)
    }

    /// Fails unless this package can stand in for `locked`.
    ///
    /// The locked version itself must not pass. An index could give it another checksum than the
    /// lock file does.
    pub(crate) fn check_succeeds(&self, locked: &Self) -> Result<()> {
        let (found, series) = (&self.version, locked.library.series());
        if !found.starts_with(series) || version::compare(found, &locked.version).is_le() {
            return Err(format!("sid has version {found}, which is not a newer {series}x").into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_file_is_written_as_it_was_read() {
        let written = Lock::current().unwrap().to_string();
        assert!(written.lines().eq(LOCK.lines()), "{written}");
    }

    #[test]
    fn unknown_line_and_missing_date_are_errors() {
        let error = |text| Lock::parse(text).unwrap_err().to_string();
        assert!(error("date 2026-10-30\nlibfoo-dev 1 amd64 pool 00").contains("libfoo-dev"));
        assert!(error("key 00").contains("no date"));
    }
}
