//! The packages that Debian's suite sid has today, by its signed index.
//!
//! The file `Release` is signed, and has the checksum of the list `Packages`. That list has the
//! checksum of each package.
//!
//! The lock file has the fingerprints of Debian's keys, and the mirror supplies the keys. So the
//! check is the same on each distribution, and does not depend on the age of a machine's keyring.
//!
//! The expiry of the index is not checked. An old index can only offer a version between the pinned
//! one and today's, and a build accepts both of those.

use std::fs;
use std::path::{self, Path, PathBuf};

use crate::lock::{Library, Package};
use crate::{Result, check_sha256, deb, mirror, signature, version};

const KEYRING_PACKAGE: &str = "debian-archive-keyring";
const MONTHS: [&str; 12] = [
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
];

/// The index of sid for one processor. A key of the lock file has signed it.
pub(crate) struct Index {
    mirror: String,
    architecture: String,
    /// The directory for its downloads.
    home: PathBuf,
    release: String,
    packages: String,
    /// The fingerprints of all keys of Debian that have signed it.
    pub(crate) signers: Vec<String>,
}

impl Index {
    /// Fetches the index, and fails unless one of the keys `trusted` has signed it.
    pub(crate) fn fetch(
        mirror: &str,
        architecture: &str,
        trusted: &[String],
        scratch: &Path,
    ) -> Result<Self> {
        // gpgv looks for a keyring with a relative path in its own directory.
        let home = path::absolute(scratch.join("sid").join(architecture))?;
        fs::create_dir_all(&home)?;

        let fetch_and_check = || -> Result<Self> {
            let mut index = Self::fetch_unchecked(mirror, architecture, home)?;
            index.check_signature(trusted)?;
            Ok(index)
        };
        fetch_and_check().map_err(|error| format!("{mirror} has no signed sid: {error}").into())
    }

    /// The day on which Debian has made the index, such as `2026-10-30`.
    pub(crate) fn date(&self) -> Result<String> {
        let date = field(&self.release, "Date")?;
        day_of(date).ok_or_else(|| format!("the index of sid has the date {date}").into())
    }

    /// The newest package of `library`.
    pub(crate) fn package(&self, library: Library) -> Result<Package> {
        let record = self.record(&library.package())?;
        let file = field(record, "Filename")?;
        let (directory, _) = file.rsplit_once('/').unwrap_or_default();

        Ok(Package {
            library,
            version: field(record, "Version")?.to_owned(),
            architecture: self.architecture.clone(),
            directory: directory.to_owned(),
            sha256: field(record, "SHA256")?.to_owned(),
        })
    }

    /// The paragraph that describes the newest version of the package `name`.
    pub(crate) fn record(&self, name: &str) -> Result<&str> {
        let first_line = format!("Package: {name}\n");
        let version_of = |record| field(record, "Version").unwrap_or_default();

        // sid can list several versions, while other packages still need the older ones.
        let records = self.packages.split("\n\n");
        let records = records.filter(|record| record.starts_with(&first_line));
        let newest = records.max_by(|a, b| version::compare(version_of(a), version_of(b)));
        newest.ok_or_else(|| format!("sid has no package {name}").into())
    }

    /// Returns a file of the package `name`. The file's name begins with `prefix`.
    pub(crate) fn file_of_package(&self, name: &str, prefix: &str) -> Result<Vec<u8>> {
        let record = self.record(name)?;
        let url = format!("{}/{}", self.mirror, field(record, "Filename")?);
        let package = mirror::download(&url, &self.home.join("package.deb"))?;

        let checked = check_sha256(&package, field(record, "SHA256")?);
        let file = checked.and_then(|()| deb::file(&package, prefix));
        file.map_err(|error| format!("{url}: {error}").into())
    }

    fn fetch_unchecked(mirror: &str, architecture: &str, home: PathBuf) -> Result<Self> {
        // The two files follow each other closely, because the mirror may change between them.
        let suite = format!("{mirror}/dists/sid");
        let release = mirror::download(&format!("{suite}/Release"), &home.join("Release"))?;
        let release = String::from_utf8(release)?;
        mirror::download(&format!("{suite}/Release.gpg"), &home.join("Release.gpg"))?;

        let folder = format!("main/binary-{architecture}");
        let list = format!("{folder}/Packages.xz");
        let sha256 = checksum_of(&release, &list).ok_or_else(|| format!("it lists no {list}"))?;
        // The name by checksum stays valid while the mirror changes. Not every mirror has it.
        let file = home.join("Packages.xz");
        let packages = match fs::read(&file) {
            Ok(earlier) if check_sha256(&earlier, sha256).is_ok() => earlier,
            _ => mirror::download(&format!("{suite}/{folder}/by-hash/SHA256/{sha256}"), &file)
                .or_else(|_| mirror::download(&format!("{suite}/{list}"), &file))?,
        };
        check_sha256(&packages, sha256).map_err(|error| format!("{list}: {error}"))?;

        Ok(Self {
            mirror: mirror.to_owned(),
            architecture: architecture.to_owned(),
            home,
            packages: String::from_utf8_lossy(&deb::decompress(&packages)?).into_owned(),
            release,
            signers: Vec::new(),
        })
    }

    fn check_signature(&mut self, trusted: &[String]) -> Result<()> {
        // Anybody could have made this keyring. Only the fingerprints show whose keys it has.
        let keys = self.file_of_package(KEYRING_PACKAGE, &format!("{KEYRING_PACKAGE}."))?;
        let keyring = self.home.join("keyring.gpg");
        fs::write(&keyring, keys)?;

        let (release, signatures) = (self.home.join("Release"), self.home.join("Release.gpg"));
        let signers = signature::signers(&release, &signatures, &keyring)?;
        if !signers.fingerprints.iter().any(|key| trusted.contains(key)) {
            let remarks = signers.remarks;
            return Err(format!("no key of packages.lock has signed it ({remarks})").into());
        }

        // The same keys sign other suites, such as experimental.
        let codename = field(&self.release, "Codename")?;
        if codename != "sid" {
            return Err(format!("its index is that of {codename}").into());
        }

        // The signature covers the keyring too. So the other signers are Debian's as well.
        self.signers = signers.fingerprints;
        Ok(())
    }
}

/// The value of a field of one line.
pub(crate) fn field<'a>(paragraph: &'a str, name: &str) -> Result<&'a str> {
    let start = format!("{name}: ");
    let value = paragraph.lines().find_map(|line| line.strip_prefix(&start));
    value.ok_or_else(|| format!("the index of sid lacks a field {name}").into())
}

/// The SHA-256 that `release` gives for `file`.
fn checksum_of<'a>(release: &'a str, file: &str) -> Option<&'a str> {
    let (_, listing) = release.split_once("\nSHA256:\n")?;
    for line in listing.lines().take_while(|line| line.starts_with(' ')) {
        if let [sha256, _size, name] = line.split_whitespace().collect::<Vec<_>>()[..]
            && name == file
        {
            return Some(sha256);
        }
    }
    None
}

/// Turns `Fri, 30 Oct 2026 08:08:01 UTC` into `2026-10-30`.
fn day_of(date: &str) -> Option<String> {
    let [_, day, month, year, ..] = date.split_whitespace().collect::<Vec<_>>()[..] else {
        return None;
    };
    let (year, day): (u16, u8) = (year.parse().ok()?, day.parse().ok()?);
    let month = MONTHS.iter().position(|name| *name == month)? + 1;
    Some(format!("{year}-{month:02}-{day:02}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_comes_from_the_list_of_its_kind() {
        let release = "Codename: sid\nMD5Sum:\n 11 5 a\nSHA256:\n 22 5 a\nSHA512:\n 33 5 b\n";
        assert_eq!(checksum_of(release, "a"), Some("22"));
        assert_eq!(checksum_of(release, "b"), None);
    }

    #[test]
    fn date_of_an_index_gives_its_day() {
        let day = day_of("Sat, 2 Jan 2027 08:08:01 UTC");
        assert_eq!(day.as_deref(), Some("2027-01-02"));
        assert_eq!(day_of("yesterday"), None);
    }
}
