//! The search for a library, with a directory as the mirror.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

mod sources;

use std::fs;
use std::path::{Path, PathBuf};

use dqlite_build::{Library, Package, Search};
use tempfile::TempDir;

const ARCHIVE: &[u8] = b"!<arch>\n";

/// A machine with empty places, and a small package that it may find.
struct Machine {
    home: TempDir,
    search: Search,
    package: Package,
    content: Vec<u8>,
}

impl Machine {
    fn new() -> Self {
        let home = TempDir::new().unwrap();
        let place = |name| {
            let path = home.path().join(name);
            fs::create_dir(&path).unwrap();
            path
        };
        let search = Search {
            given: Some(place("given")),
            packaged: place("packaged"),
            cache: place("cache"),
            mirror: Some(format!("file://{}", place("mirror").display())),
            snapshot_archive: Some(format!(
                "file://{}/@SNAPSHOTID@",
                place("archive").display()
            )),
            scratch: place("scratch"),
            is_pinned_only: false,
        };
        let content = small_package();
        let sha256 = hmac_sha256::Hash::hash(&content).map(|byte| format!("{byte:02x}"));
        let package = Package {
            version: "1.18.9-2".to_owned(),
            directory: "pool".to_owned(),
            sha256: sha256.concat(),
            ..Package::locked(Library::Dqlite, "amd64").unwrap()
        };
        Self {
            home,
            search,
            package,
            content,
        }
    }

    fn path(&self, place: &str) -> PathBuf {
        self.home.path().join(place)
    }

    /// Writes a file with the package's name.
    fn put(&self, place: &str, content: &[u8]) -> PathBuf {
        let file = self.path(place).join(self.package.file_name());
        write(&file, content);
        file
    }

    fn version(&self) -> String {
        let found = self.search.unpack(&self.package, self.home.path()).unwrap();
        assert_eq!(fs::read(self.path("libdqlite.a")).unwrap(), ARCHIVE);
        found.version
    }

    fn assert_refusal(&self, words: &[&str]) {
        let error = self.search.unpack(&self.package, self.home.path());
        let error = error.unwrap_err().to_string();
        for word in words {
            assert!(error.contains(word), "no {word} in: {error}");
        }
        assert!(!self.path("libdqlite.a").exists());
    }
}

fn write(file: &Path, content: &[u8]) {
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, content).unwrap();
}

fn small_package() -> Vec<u8> {
    let mut files = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(ARCHIVE.len() as u64);
    files
        .append_data(&mut header, "usr/lib/libdqlite.a", ARCHIVE)
        .unwrap();
    let mut data = Vec::new();
    lzma_rs::xz_compress(&mut &files.into_inner().unwrap()[..], &mut data).unwrap();
    let header = |name, size| format!("{name:48}{size:<10}`\n");
    // A member of odd size is padded.
    let members = header("control.tar.xz", 1) + "x\n" + &header("data.tar.xz", data.len());
    [ARCHIVE, members.as_bytes(), &data].concat()
}

#[test]
fn each_place_serves_alone() {
    for place in ["given", "packaged", "cache", "mirror/pool"] {
        let machine = Machine::new();
        machine.put(place, &machine.content);
        assert_eq!(machine.version(), "1.18.9", "{place}");
    }
}

#[test]
fn damaged_cache_is_filled_again() {
    let machine = Machine::new();
    let cached = machine.put("cache", b"damaged");
    machine.put("mirror/pool", &machine.content);
    machine.version();
    assert_eq!(fs::read(cached).unwrap(), machine.content);
}

#[test]
fn wrong_checksum_is_refused() {
    for place in ["given", "packaged", "mirror/pool"] {
        let machine = Machine::new();
        machine.put(place, b"something else");
        machine.assert_refusal(&["wrong checksum", &machine.package.sha256, "DQLITE_LIB_DIR"]);
    }
}

#[test]
fn missing_package_says_what_to_set() {
    let file = "pool/libdqlite-dev_1.18.9-2_amd64.deb";
    Machine::new().assert_refusal(&[file, "DQLITE_DEBIAN_MIRROR", "DQLITE_LIB_DIR"]);
}

#[test]
fn missing_directory_is_refused() {
    let machine = Machine::new();
    machine.put("packaged", &machine.content);
    fs::remove_dir(machine.path("given")).unwrap();
    machine.assert_refusal(&["DQLITE_LIB_DIR", "not a directory"]);
}

#[test]
fn own_library_comes_first_and_must_be_of_the_series() {
    let machine = Machine::new();
    machine.put("packaged", &machine.content);
    write(&machine.path("given/libdqlite.a"), ARCHIVE);
    machine.assert_refusal(&["pkgconfig/dqlite.pc"]);
    write(
        &machine.path("given/pkgconfig/dqlite.pc"),
        b"Version: 1.17.0\n",
    );
    machine.assert_refusal(&["1.17.0", "1.18.x"]);
    write(
        &machine.path("given/pkgconfig/dqlite.pc"),
        b"Version:  1.18.8\n",
    );
    assert_eq!(machine.version(), "1.18.8");
}

#[test]
fn own_sqlite_has_a_notice_only_if_it_is_older() {
    let machine = Machine::new();
    let locked = Package {
        version: "3.53.4-2".to_owned(),
        ..Package::locked(Library::Sqlite, "amd64").unwrap()
    };
    write(&machine.path("given/libsqlite3.a"), ARCHIVE);

    for (version, has_notice) in [("3.9.0", true), ("3.53.4", false), ("3.100.0", false)] {
        let description = machine.path("given/pkgconfig/sqlite3.pc");
        write(&description, format!("Version: {version}\n").as_bytes());
        let found = machine.search.unpack(&locked, machine.home.path()).unwrap();
        assert!(!found.is_pinned);
        assert!(found.unpinned.unwrap().contains(version));
        assert_eq!(found.notice.is_some(), has_notice, "{version}");
    }
}
