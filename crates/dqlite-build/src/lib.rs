//! Finds the static libraries that dqlite links, and the [`Sources`] of the executable, for build
//! scripts.
//!
//! This is an internal crate. It has no interface for programs, and may change in any version.
//!
//! The libraries come from Debian's `-dev` packages. The file `packages.lock` pins each package by
//! its version and SHA-256. The first of these places that has a library is used:
//!
//! 1. The directory `DQLITE_LIB_DIR`. It holds the pinned packages, or static libraries with their
//!    `pkgconfig` directory.
//! 2. The directory `packages` of this crate. Packaged crates and source distributions have it.
//! 3. The cache, `dqlite/packages` in `XDG_CACHE_HOME` or `~/.cache`.
//! 4. The mirror `DQLITE_DEBIAN_MIRROR`, or else Debian's mirrors in apt's configuration, and then
//!    the default mirror that the package `python-apt-common` names. Ubuntu has that package too.
//!    If it is not installed, the build downloads it with apt.
//! 5. Debian's snapshot archive, at the date of the lock file.
//! 6. A newer package of the same series from the mirror's suite sid, with a warning. Debian's
//!    signature then takes the place of the pinned checksum.
//!
//! A newer package, like a static library of the user, is *unpinned*. A node calls private
//! functions of libdqlite, and the linker does not notice if their signatures change. So a node
//! tests them at its start, and a release is built with `DQLITE_PINNED_ONLY`. That variable refuses
//! unpinned libraries, also one that an earlier build has left.

mod deb;
mod index;
mod lock;
mod mirror;
mod pins;
mod program;
mod search;
mod signature;
mod snapshot;
mod sources;
mod version;

use std::path::{Path, PathBuf};
use std::{env, fs, process};

pub use lock::{Library, Package};
pub use pins::PinMove;
pub use search::{Search, Unpacked};
pub use sources::Sources;

/// A message that says what was tried, why it failed and what to do.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// The result of a step of the build.
pub type Result<T> = std::result::Result<T, Error>;

/// An argument for each linker that reads the libraries.
///
/// Debian's assembler marks `push symbol@GOTPCREL(%rip)` as an instruction that the linker may
/// rewrite. GNU ld 2.40 takes it for a call, without a warning, and SQLite then crashes.
pub const NO_RELAXATION: &str = "-Wl,--no-relax";

/// The notice and the licence texts of the libraries.
pub const LICENSES: [&str; 5] = [
    include_str!("../licenses/NOTICE.txt"),
    include_str!("../licenses/libdqlite.txt"),
    include_str!("../licenses/LGPL-3.0.txt"),
    include_str!("../licenses/GPL-3.0.txt"),
    include_str!("../licenses/sqlite.txt"),
];

/// Makes the linker send libdqlite's calls of `dqlite_crash_trace` to the crate `dqlite-raft`.
///
/// Cargo does not pass link arguments on to dependents. So each package whose executables or tests
/// contain `dqlite-raft` calls this in its build script. It also gets [`NO_RELAXATION`].
pub fn wrap_replaced_functions() {
    instruct("rerun-if-changed=build.rs");
    instruct(&format!("rustc-link-arg={NO_RELAXATION}"));
    instruct("rustc-link-arg=-Wl,--wrap=dqlite_crash_trace");
}

/// Links `library` statically.
///
/// The crate gets the variable `DQLITE_UNPINNED_NAME`, such as `DQLITE_UNPINNED_SQLITE3`. It has
/// the notice that nodes warn with, or is empty.
///
/// Ends the build script with a message if the library cannot be had.
pub fn link(library: Library) -> Unpacked {
    let unpacked = unpack(library);

    let directory = unpacked.directory.display();
    instruct(&format!("rustc-link-search=native={directory}"));
    instruct(&format!("rustc-link-arg={NO_RELAXATION}"));
    // GNU ld reads each archive once. SQLite must follow rusqlite, so it stays out of the rlib.
    let kind = match library {
        Library::Sqlite => "static:-bundle",
        _ => "static",
    };
    instruct(&format!("rustc-link-lib={kind}={}", library.name()));

    let name = library.name().to_uppercase();
    let notice = unpacked.notice.as_deref().unwrap_or_default();
    instruct(&format!("rustc-env=DQLITE_UNPINNED_{name}={notice}"));
    // The wheel's list of components is made from this.
    if let Some(package) = &unpacked.package {
        let (file, sha256) = (package.file_name(), &package.sha256);
        instruct(&format!("rustc-env=DQLITE_PACKAGE_{name}={file} {sha256}"));
    }
    unpacked
}

/// Puts `library` into the output directory of the build script, and does not link it.
///
/// Ends the build script with a message if the library cannot be had.
pub fn unpack(library: Library) -> Unpacked {
    instruct("rerun-if-changed=build.rs");
    instruct("rerun-if-env-changed=DQLITE_LIB_DIR");
    let unpacked = try_unpack(library).unwrap_or_else(|error| {
        for line in error.to_string().lines() {
            instruct(&format!("error={line}"));
        }
        process::exit(1)
    });

    // A release must not reuse a build with an unpinned library from the target directory. The
    // pinned package is right with any value of these variables, so its build is not repeated.
    if !unpacked.is_pinned {
        instruct("rerun-if-env-changed=DQLITE_PINNED_ONLY");
        instruct("rerun-if-env-changed=DQLITE_DEBIAN_MIRROR");
    }
    unpacked
}

fn try_unpack(library: Library) -> Result<Unpacked> {
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    let directory = out.join("debian");
    fs::create_dir_all(&directory)?;
    let package = Package::locked(library, architecture(&env::var("TARGET")?)?)?;
    Search::from_environment(&out).unpack(&package, &directory)
}

/// Debian's name for the processor of a Rust target.
fn architecture(target: &str) -> Result<&'static str> {
    match target.split('-').collect::<Vec<_>>()[..] {
        ["x86_64", _, "linux", "gnu" | "musl"] => Ok("amd64"),
        ["aarch64", _, "linux", "gnu" | "musl"] => Ok("arm64"),
        _ => Err(format!(
            "a node needs Linux with glibc or musl on x86-64 or arm64, and the target is {target}; \
             the crate dqlite-client builds for other targets"
        )
        .into()),
    }
}

/// Fails unless `content` has the checksum `expected`, in hexadecimal.
fn check_sha256(content: &[u8], expected: &str) -> Result<()> {
    let digits = hmac_sha256::Hash::hash(content).map(|byte| format!("{byte:02x}"));
    let found = digits.concat();
    if found != expected {
        return Err(format!("wrong checksum: SHA-256 is {found}, not {expected}").into());
    }
    Ok(())
}

fn read(path: &Path) -> Result<Vec<u8>> {
    fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()).into())
}

#[expect(clippy::print_stdout, reason = "cargo reads a build script's output")]
fn instruct(instruction: &str) {
    println!("cargo::{instruction}");
}
