//! The address of Debian's snapshot archive, which keeps the packages that mirrors have dropped.
//!
//! apt knows that address since version 2.7. A wrong address does no harm, because the archive is
//! only asked for files whose checksums are pinned.

use std::str;

use crate::index::{Index, field};
use crate::{Result, program};

/// apt's settings for the archive, in the order in which apt reads them.
const SETTINGS: [&str; 4] = [
    "Acquire::Snapshots::URI::Override::Label::Debian",
    "Acquire::Snapshots::URI::Override::Origin::Debian",
    "Acquire::Snapshots::URI::Label::Debian",
    "Acquire::Snapshots::URI::Origin::Debian",
];
/// Stands in an address for the time of the snapshot.
const PLACEHOLDER: &str = "@SNAPSHOTID@";

/// The archive that the apt of this machine names. An older apt names one only if it is configured.
pub(crate) fn configured() -> Option<String> {
    let arguments = ["dump", "--format=%f %v%n", "Acquire::Snapshots::URI"];
    let listing = program::output("apt-config", &arguments).ok()?;

    for setting in SETTINGS {
        for (name, value) in listing.lines().filter_map(|line| line.split_once(' ')) {
            if name.eq_ignore_ascii_case(setting) && !value.is_empty() {
                return Some(value.to_owned());
            }
        }
    }
    None
}

/// The archive that the apt of sid names, for a machine with an older apt or with none.
///
/// The address is a constant in apt's library. The library is only read, because it needs the C
/// library of sid to run.
pub(crate) fn default_of_apt(index: &Index) -> Result<String> {
    let dependencies = field(index.record("apt")?, "Depends")?;
    let mut names = dependencies.split([' ', ',']);
    let package = names.find(|name| name.starts_with("libapt-pkg"));
    let package = package.ok_or("the apt of sid needs no libapt-pkg")?;

    let library = index.file_of_package(package, "libapt-pkg.so")?;
    let archive = address_in(&library).ok_or_else(|| format!("{package} names no archive"))?;
    Ok(archive.to_owned())
}

/// The address of a mirror in `archive`, as it was on `date`.
///
/// The archive gives its last copy before the time in the address. It copies an index some minutes
/// after the index was made, so the time is the end of that day.
pub(crate) fn mirror(archive: &str, date: &str) -> Result<String> {
    if !archive.contains(PLACEHOLDER) {
        return Err(format!("Acquire::Snapshots::URI of apt is \"{archive}\" for Debian").into());
    }

    let time = format!("{}T235959Z", date.replace('-', ""));
    let mirror = archive.replace(PLACEHOLDER, &time);
    Ok(mirror.trim_end_matches('/').to_owned())
}

/// Finds the address for Debian among the C strings of `library`.
fn address_in(library: &[u8]) -> Option<&str> {
    let ending = format!("/debian/{PLACEHOLDER}/");
    let strings = library.split(|byte| *byte == 0);
    let mut texts = strings.filter_map(|string| str::from_utf8(string).ok());
    texts.find(|text| text.starts_with("http") && text.ends_with(&ending))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ARCHIVE: &str = "https://archive.example/debian/@SNAPSHOTID@/";

    #[test]
    fn mirror_is_that_of_the_end_of_the_day() {
        let found = mirror(ARCHIVE, "2026-10-30").unwrap();
        assert_eq!(found, "https://archive.example/debian/20261030T235959Z");
    }

    #[test]
    fn archive_can_be_switched_off() {
        assert!(mirror("no", "2026-10-30").is_err());
    }

    #[test]
    fn other_archives_in_the_library_are_passed_over() {
        let other = ARCHIVE.replace("debian", "debian-security");
        let library = format!("\u{7f}ELF\0@SNAPSHOTID@\0{other}\0{ARCHIVE}\0");
        assert_eq!(address_in(library.as_bytes()), Some(ARCHIVE));
    }
}
