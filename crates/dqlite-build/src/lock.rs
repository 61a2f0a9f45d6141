//! The lock file: which package holds each library.

use std::fmt::Write as _;

use crate::Result;

const LOCK: &str = include_str!("../packages.lock");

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
#[derive(Clone, Debug)]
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
        let wanted = library.package();
        for line in LOCK.lines() {
            let fields: Vec<&str> = line.split_whitespace().collect();
            if let [name, version, built_for, directory, sha256] = fields[..]
                && (name, built_for) == (&wanted, architecture)
            {
                return Ok(Self {
                    library,
                    version: version.to_owned(),
                    architecture: architecture.to_owned(),
                    directory: directory.to_owned(),
                    sha256: sha256.to_owned(),
                });
            }
        }
        Err(format!("packages.lock has no {wanted} for {architecture}").into())
    }

    /// The name of the file.
    pub fn file_name(&self) -> String {
        let name = self.library.package();
        format!("{name}_{}_{}.deb", self.version, self.architecture)
    }

    /// The version without Debian's revision.
    pub(crate) fn upstream_version(&self) -> &str {
        let parts = self.version.rsplit_once('-');
        parts.map_or(&self.version, |(upstream, _)| upstream)
    }

    /// Fails unless `content` has the checksum of this package.
    pub(crate) fn check(&self, content: &[u8]) -> Result<()> {
        let mut found = String::new();
        for byte in hmac_sha256::Hash::hash(content) {
            write!(found, "{byte:02x}")?;
        }
        if found != self.sha256 {
            return Err(format!("wrong checksum: SHA-256 is {found}, not {}", self.sha256).into());
        }
        Ok(())
    }
}
