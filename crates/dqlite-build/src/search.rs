//! The order of the places where a library is looked for.

use std::path::{Path, PathBuf};
use std::{env, fs, iter, process};

use crate::lock::{Library, Package};
use crate::{Result, deb, instruct, mirror, read};

/// Why an unpinned library is refused, and which builds take one.
const PINNED_ONLY: &str = "Only the pinned package will do, because DQLITE_PINNED_ONLY is set. \
    Each build of a wheel or an image sets it, also `pip install .`. `pip install --editable .`, \
    `make build` and `cargo install` take another version of the series, and nodes then warn.";

/// A static library that is ready for the linker.
#[derive(Debug)]
pub struct Unpacked {
    /// The directory with the archive, and with the package's C headers.
    pub directory: PathBuf,
    /// The upstream version.
    pub version: String,
    /// The package that it came from; `None` for a library of the user.
    pub package: Option<Package>,
    /// A notice for the operator of a node, unless the library is from the locked package.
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

        let (package, content) = match self.locked_content(locked) {
            Ok(content) => (locked.clone(), content),
            Err(Failure::Refused(reason)) => return Err(refused(locked, &reason)),
            Err(Failure::NotFound(mut reasons)) if self.is_pinned_only => {
                reasons.push(PINNED_ONLY.to_owned());
                return Err(not_found(locked, &reasons));
            }
            Err(Failure::NotFound(reasons)) => self.successor(locked, reasons)?,
        };
        deb::unpack(&content, &archive, directory)
            .map_err(|error| format!("cannot unpack {}: {error}", package.file_name()))?;

        let unpinned = if package.sha256 == locked.sha256 {
            None
        } else {
            Some(unpinned_notice(locked, &package.version, "a mirror"))
        };
        Ok(Unpacked {
            directory: directory.to_owned(),
            version: package.upstream_version().to_owned(),
            package: Some(package),
            unpinned,
        })
    }

    /// Returns the content of exactly this package, with its checksum checked.
    pub fn content(&self, package: &Package) -> Result<Vec<u8>> {
        match self.locked_content(package) {
            Ok(content) => Ok(content),
            Err(Failure::Refused(reason)) => Err(refused(package, &reason)),
            Err(Failure::NotFound(reasons)) => Err(not_found(package, &reasons)),
        }
    }

    fn locked_content(&self, package: &Package) -> std::result::Result<Vec<u8>, Failure> {
        let name = package.file_name();
        if let Some(given) = self.given.as_ref().filter(|given| !given.is_dir()) {
            let given = given.display();
            let message = format!("DQLITE_LIB_DIR is {given}, which is not a directory");
            return Err(Failure::Refused(message));
        }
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
            let fetch =
                |mirror: String| Ok((mirror::fetch(&mirror, package, &self.scratch)?, mirror));
            match mirror.and_then(fetch) {
                Ok((content, mirror)) => {
                    let content = verified(package, content, &format!("{name} from {mirror}"))?;
                    // The build needs no cache, and the home directory may be read-only.
                    let _ = self.keep(&name, &content);
                    return Ok(content);
                }
                Err(error) => reasons.push(error.to_string()),
            }
        }
        Err(Failure::NotFound(reasons))
    }

    /// Takes a newer version, because no mirror gave the locked one.
    fn successor(&self, locked: &Package, mut reasons: Vec<String>) -> Result<(Package, Vec<u8>)> {
        for mirror in self.mirrors().flatten() {
            let package = match mirror::current(&mirror, locked, &self.scratch) {
                Ok(package) => package,
                Err(error) => {
                    reasons.push(format!("no newer version: {error}"));
                    continue;
                }
            };

            match self.locked_content(&package) {
                Ok(content) => {
                    let (old, new, sha256) =
                        (locked.file_name(), &package.version, &package.sha256);
                    instruct(&format!(
                        "warning=the mirror has dropped {old}; using {new}, SHA-256 {sha256}"
                    ));
                    return Ok((package, content));
                }
                Err(Failure::Refused(reason)) => reasons.push(reason),
                Err(Failure::NotFound(more)) => reasons.extend(more),
            }
            // That search has asked the other mirrors already.
            break;
        }
        Err(not_found(locked, &reasons))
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

enum Failure {
    /// A place has something wrong. The search ends, so that the user hears of it.
    Refused(String),
    /// No place has the package. Each mirror has given a reason.
    NotFound(Vec<String>),
}

fn verified(
    package: &Package,
    content: Vec<u8>,
    origin: &str,
) -> std::result::Result<Vec<u8>, Failure> {
    match package.check(&content) {
        Ok(()) => Ok(content),
        Err(error) => Err(Failure::Refused(format!("{origin}: {error}"))),
    }
}

fn refused(package: &Package, reason: &str) -> crate::Error {
    format!("{reason}\n{}", advice(package)).into()
}

fn not_found(package: &Package, reasons: &[String]) -> crate::Error {
    let reasons = reasons.join("\n");
    let name = package.file_name();
    format!(
        "cannot get Debian's package {name}:\n{reasons}\n{}",
        advice(package)
    )
    .into()
}

fn advice(package: &Package) -> String {
    format!(
        "Set DQLITE_DEBIAN_MIRROR to the URL of a mirror or snapshot of Debian, such as \
         https://HOST/debian, that has {}/{}. It serves every Linux distribution, and nothing is \
         installed. Or set DQLITE_LIB_DIR to a directory with that file.",
        package.directory,
        package.file_name()
    )
}

/// Says that `version` from `origin` stands in for `locked`.
///
/// `tools/build-image` searches an executable for this text.
fn unpinned_notice(locked: &Package, version: &str, origin: &str) -> String {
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

    Ok(Unpacked {
        directory: directory.to_owned(),
        unpinned: Some(unpinned_notice(locked, &version, "DQLITE_LIB_DIR")),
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
