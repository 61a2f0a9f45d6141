//! The order of the places where a library is looked for.

use std::cell::LazyCell;
use std::path::{Path, PathBuf};
use std::{env, fs, iter, process};

use crate::index::Index;
use crate::lock::{Library, Lock, Package};
use crate::{Result, deb, instruct, mirror, read, snapshot, version};

/// Why an unpinned library is refused.
const PINNED_ONLY: &str = "Only the pinned package will do, because DQLITE_PINNED_ONLY is set. \
    `make dist` sets it; `make move-pins` pins the versions that Debian has today.";

/// A static library that is ready for the linker.
#[derive(Debug)]
pub struct Unpacked {
    /// The directory with the archive.
    pub directory: PathBuf,
    /// The upstream version.
    pub version: String,
    /// The package that it came from; `None` for a library of the user.
    pub package: Option<Package>,
    /// Whether it came from the package of the lock file.
    pub is_pinned: bool,
    /// What a node tells its operator about this library at each start.
    pub notice: Option<String>,
    /// Names the library and both versions, unless it is pinned. A newer SQLite has this text too,
    /// but no `notice`.
    pub unpinned: Option<String>,
}

/// The places where a library is looked for, in this order.
#[derive(Debug)]
pub struct Search {
    /// The user's directory, `DQLITE_LIB_DIR`.
    pub given: Option<PathBuf>,
    /// The packages that came with this crate.
    pub packaged: PathBuf,
    /// The packages that earlier builds have fetched.
    pub cache: PathBuf,
    /// The user's mirror, `DQLITE_DEBIAN_MIRROR`. Without one, the machine's are used.
    pub mirror: Option<String>,
    /// The snapshot archive in apt's configuration: a URL with `@SNAPSHOTID@`, or `no`. Without
    /// one, the apt of the mirror is asked.
    pub snapshot_archive: Option<String>,
    /// A directory for downloads, which no other process uses.
    pub scratch: PathBuf,
    /// `DQLITE_PINNED_ONLY`: refuses a newer package, and a static library of the user.
    pub is_pinned_only: bool,
}

impl Search {
    /// The places that the environment names.
    pub fn from_environment(scratch: &Path) -> Self {
        let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
        let caches = variable("XDG_CACHE_HOME")
            .map(PathBuf::from)
            .or_else(|| Some(Path::new(&variable("HOME")?).join(".cache")));
        Self {
            given: variable("DQLITE_LIB_DIR").map(PathBuf::from),
            packaged: Path::new(env!("CARGO_MANIFEST_DIR")).join("packages"),
            cache: caches.as_deref().unwrap_or(scratch).join("dqlite/packages"),
            mirror: variable("DQLITE_DEBIAN_MIRROR"),
            snapshot_archive: snapshot::configured(),
            scratch: scratch.to_owned(),
            is_pinned_only: variable("DQLITE_PINNED_ONLY").is_some(),
        }
    }

    /// Writes the library of `locked` into `directory`.
    pub fn unpack(&self, locked: &Package, directory: &Path) -> Result<Unpacked> {
        let archive = locked.library.archive();
        if let Some(given) = &self.given
            && given.join(&archive).exists()
        {
            if self.is_pinned_only {
                let file = given.join(&archive);
                let reason = format!(
                    "cannot link {} from DQLITE_LIB_DIR.\n{PINNED_ONLY}\n\
                     Unset DQLITE_LIB_DIR, and the build fetches the pinned package.",
                    file.display()
                );
                return Err(refused(locked, &reason));
            }
            return copy_own_library(given, locked, directory);
        }

        let (package, content) = self.pinned_or_newer(locked)?;
        deb::unpack(&content, &archive, directory)
            .map_err(|error| format!("cannot unpack {}: {error}", package.file_name()))?;

        let is_pinned = package == *locked;
        let unpinned = (!is_pinned).then(|| describe(locked, &package.version, "a mirror"));
        let notice = unpinned
            .clone()
            .filter(|_| concerns_operators(locked, &package.version));

        Ok(Unpacked {
            directory: directory.to_owned(),
            version: package.upstream_version().to_owned(),
            package: Some(package),
            is_pinned,
            notice,
            unpinned,
        })
    }

    /// Returns the content of exactly this package, with its checksum checked.
    pub fn content(&self, package: &Package) -> Result<Vec<u8>> {
        let index = LazyCell::new(|| self.index(&package.architecture));
        self.pinned(package, &index)
            .map_err(|failure| failure.explained(package))
    }

    /// Returns the signed index of the first mirror that has one.
    pub(crate) fn index(&self, architecture: &str) -> Result<Index> {
        let keys = Lock::current()?.keys;
        let mut reasons = Vec::new();
        for mirror in self.mirrors().flatten() {
            match Index::fetch(&mirror, architecture, &keys, &self.scratch) {
                Ok(index) => return Ok(index),
                Err(error) => reasons.push(error.to_string()),
            }
        }

        // The search for the package has said why.
        if reasons.is_empty() {
            return Err("no mirror is known".into());
        }
        Err(reasons.join("; ").into())
    }

    fn pinned_or_newer(&self, locked: &Package) -> Result<(Package, Vec<u8>)> {
        // The index has 11 MB, and most builds do not need it.
        let index = LazyCell::new(|| self.index(&locked.architecture));
        let mut reasons = match self.pinned(locked, &index) {
            Ok(content) => return Ok((locked.clone(), content)),
            Err(Failure::NotFound(reasons)) => reasons,
            Err(refusal) => return Err(refusal.explained(locked)),
        };

        if self.is_pinned_only {
            reasons.push(PINNED_ONLY.to_owned());
        } else {
            match self.newer(locked, &index) {
                Ok((package, content)) => {
                    warn_of_newer(locked, &package, reasons.last());
                    return Ok((package, content));
                }
                Err(error) => reasons.push(format!("no newer version: {error}")),
            }
        }
        Err(Failure::NotFound(reasons).explained(locked))
    }

    /// Looks for exactly this package, at last in the snapshot archive.
    fn pinned(
        &self,
        package: &Package,
        index: &LazyIndex<impl FnOnce() -> Result<Index>>,
    ) -> Found {
        let mut reasons = match self.at_hand_or_on_mirror(package) {
            Err(Failure::NotFound(reasons)) => reasons,
            settled => return settled,
        };

        // The user has not chosen the archive, and a proxy may answer for it with a page of its
        // own. So a wrong checksum does not end the search.
        let snapshot = self.snapshot(index).map_err(|error| error.to_string());
        match snapshot.map(|snapshot| self.download(&snapshot, package)) {
            Ok(Ok(content)) => return Ok(content),
            Ok(Err(failure)) => reasons.push(format!("no snapshot: {}", failure.reason())),
            Err(reason) => reasons.push(format!("no snapshot: {reason}")),
        }
        Err(Failure::NotFound(reasons))
    }

    /// Returns the address of the mirror as it was at the date of the lock file.
    fn snapshot(&self, index: &LazyIndex<impl FnOnce() -> Result<Index>>) -> Result<String> {
        let date = Lock::current()?.date;
        if let Some(archive) = &self.snapshot_archive {
            return snapshot::mirror(archive, &date);
        }

        match &**index {
            Ok(index) => snapshot::mirror(&snapshot::default_of_apt(index)?, &date),
            Err(error) => Err(format!("apt names no archive, and {error}").into()),
        }
    }

    /// Takes the version that sid has today.
    fn newer(&self, locked: &Package, index: &Result<Index>) -> Result<(Package, Vec<u8>)> {
        let index = index.as_ref().map_err(ToString::to_string)?;
        let package = index.package(locked.library)?;
        package.check_succeeds(locked)?;

        let content = self
            .at_hand_or_on_mirror(&package)
            .map_err(Failure::reason)?;
        Ok((package, content))
    }

    fn at_hand_or_on_mirror(&self, package: &Package) -> Found {
        if let Some(given) = self.given.as_ref().filter(|given| !given.is_dir()) {
            let given = given.display();
            let message = format!("DQLITE_LIB_DIR is {given}, which is not a directory");
            return Err(Failure::Refused(message));
        }

        let name = package.file_name();
        for directory in self.given.iter().chain([&self.packaged]) {
            let path = directory.join(&name);
            if path.exists() {
                let content = read(&path).map_err(|error| Failure::Refused(error.to_string()))?;
                return verified(package, content, &path.to_string_lossy());
            }
        }

        // A damaged file in the cache is fetched again.
        if let Ok(content) = fs::read(self.cache.join(&name))
            && package.check(&content).is_ok()
        {
            return Ok(content);
        }

        let mut reasons = Vec::new();
        for mirror in self.mirrors() {
            match mirror.map(|mirror| self.download(&mirror, package)) {
                Ok(Ok(content)) => return Ok(content),
                Ok(Err(refusal @ Failure::Refused(_))) if self.mirror.is_some() => {
                    return Err(refusal);
                }
                // A source of apt may be a vendor's repository, which answers each request with a
                // page. So only the user's own mirror ends the search with a wrong checksum.
                Ok(Err(failure)) => reasons.push(failure.reason()),
                Err(error) => reasons.push(error.to_string()),
            }
        }
        Err(Failure::NotFound(reasons))
    }

    /// Fetches `package`, checks it, and keeps it in the cache.
    fn download(&self, mirror: &str, package: &Package) -> Found {
        let name = package.file_name();
        let url = format!("{mirror}/{}/{name}", package.directory);
        let content = mirror::download(&url, &self.scratch.join(&name))
            .map_err(|error| Failure::NotFound(vec![error.to_string()]))?;
        let content = verified(package, content, &format!("{name} from {mirror}"))?;

        // The build needs no cache, and the home directory may be read-only.
        let _ = self.keep(&name, &content);
        Ok(content)
    }

    /// The default mirror comes last, and is looked up only if the others have failed. Ubuntu needs
    /// it also if apt has other mirrors, because vendors' repositories have a suite `stable` too.
    fn mirrors(&self) -> Box<dyn Iterator<Item = Result<String>> + '_> {
        if let Some(mirror) = &self.mirror {
            return Box::new(iter::once(Ok(mirror.trim_end_matches('/').to_owned())));
        }
        let default = iter::once_with(|| mirror::default(&self.scratch));
        Box::new(mirror::configured().into_iter().map(Ok).chain(default))
    }

    /// Puts a file into the cache at once, because other builds read it.
    fn keep(&self, name: &str, content: &[u8]) -> std::io::Result<()> {
        fs::create_dir_all(&self.cache)?;
        let partial = self.cache.join(format!("{name}.{}", process::id()));
        fs::write(&partial, content)?;
        fs::rename(partial, self.cache.join(name))
    }
}

type LazyIndex<F> = LazyCell<Result<Index>, F>;
type Found = std::result::Result<Vec<u8>, Failure>;

enum Failure {
    /// A place has something wrong. The search ends, so that the user hears of it.
    Refused(String),
    /// No place has the package. Each mirror has given a reason.
    NotFound(Vec<String>),
}

impl Failure {
    fn reason(self) -> String {
        match self {
            Self::Refused(reason) => reason,
            Self::NotFound(reasons) => reasons.join("\n"),
        }
    }

    /// Adds what was tried, and what the user can do.
    fn explained(self, package: &Package) -> crate::Error {
        let name = package.file_name();
        let reason = format!("cannot get Debian's package {name}:\n{}", self.reason());
        refused(package, &reason)
    }
}

fn verified(package: &Package, content: Vec<u8>, origin: &str) -> Found {
    match package.check(&content) {
        Ok(()) => Ok(content),
        Err(error) => Err(Failure::Refused(format!("{origin}: {error}"))),
    }
}

fn refused(package: &Package, reason: &str) -> crate::Error {
    let (directory, name) = (&package.directory, package.file_name());
    let advice = format!(
        "Set DQLITE_DEBIAN_MIRROR to the URL of a mirror or snapshot of Debian, such as \
         https://HOST/debian, that has {directory}/{name}. Debian lists its mirrors at \
         https://www.debian.org/mirror/list. They serve every Linux distribution, and nothing is \
         installed. Or set DQLITE_LIB_DIR to a directory with that file."
    );
    format!("{reason}\n{advice}").into()
}

/// Prints the build's one warning. The last reason tells an outage from a missing file.
fn warn_of_newer(locked: &Package, newer: &Package, last_reason: Option<&String>) {
    let (old, new, sha256) = (locked.file_name(), &newer.version, &newer.sha256);
    let reason = last_reason.map_or(String::new(), |reason| reason.replace('\n', " "));
    instruct(&format!(
        "warning=no mirror or snapshot gave the pinned {old}; using the untested version {new}, \
         which Debian has signed (SHA-256 {sha256}). The last reason was: {reason}"
    ));
}

/// Returns true if an operator should know that `version` stands in for `locked`.
///
/// A node uses private parts of libdqlite, but only the public interface of SQLite. SQLite keeps
/// that interface and its file format in all later versions 3.
fn concerns_operators(locked: &Package, version: &str) -> bool {
    let (upstream, _) = version::split(version);
    let is_older = version::compare(upstream, locked.upstream_version()).is_lt();
    locked.library != Library::Sqlite || is_older
}

/// Says that `version` from `origin` stands in for `locked`.
fn describe(locked: &Package, version: &str, origin: &str) -> String {
    let (name, pinned) = (locked.library.name(), &locked.version);
    format!("this build links lib{name} {version} from {origin}, not the pinned package ({pinned})")
}

/// Copies the user's static library from `given` into `directory`.
fn copy_own_library(given: &Path, locked: &Package, directory: &Path) -> Result<Unpacked> {
    let version = installed_version(locked.library, given)?;

    let archive = locked.library.archive();
    let source = given.join(&archive);
    instruct(&format!("rerun-if-changed={}", source.display()));
    fs::write(directory.join(&archive), read(&source)?)?;

    let unpinned = describe(locked, &version, "DQLITE_LIB_DIR");
    Ok(Unpacked {
        directory: directory.to_owned(),
        is_pinned: false,
        notice: concerns_operators(locked, &version).then(|| unpinned.clone()),
        unpinned: Some(unpinned),
        version,
        package: None,
    })
}

/// The version of a library that the user has built or installed, by its file for pkg-config.
fn installed_version(library: Library, directory: &Path) -> Result<String> {
    let name = library.name();
    let files = [
        format!("pkgconfig/{name}.pc"),
        format!("pkgconfig/lib{name}.pc"),
    ];
    let text = files
        .iter()
        .find_map(|file| fs::read_to_string(directory.join(file)).ok())
        .unwrap_or_default();
    let version = text.lines().find_map(|line| line.strip_prefix("Version:"));
    let (archive, series) = (library.archive(), library.series());
    let problem = match version.map(str::trim) {
        Some(version) if version.starts_with(series) => return Ok(version.to_owned()),
        Some(version) => format!("has version {version}"),
        None => format!("has no {} that gives its version", files.join(" or ")),
    };
    Err(format!(
        "{archive} in {} {problem}. Set DQLITE_LIB_DIR to a directory with version {series}x, \
         or unset it.",
        directory.display()
    )
    .into())
}
