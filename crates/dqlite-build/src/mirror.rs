//! Fetches from mirrors of Debian, by apt's own downloader or by curl. Nothing needs root.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use crate::lock::Package;
use crate::{Result, read};

/// Knows the machine's proxy and credentials for mirrors, which curl does not.
const APT_HELPER: &str = "/usr/lib/apt/apt-helper";
/// The keys that sign Debian's index of packages.
const KEYRING: SystemFile = SystemFile {
    package: "debian-archive-keyring",
    paths: &["usr/share/keyrings/debian-archive-keyring.gpg"],
};
/// The description of Debian's suites, from which the system's tools offer sources for apt.
const SUITE_TEMPLATES: SystemFile = SystemFile {
    package: "python-apt-common",
    paths: &[
        "usr/share/python-apt/templates/debian.info",
        "usr/share/python-apt/templates/Debian.info",
    ],
};
/// For one program. The longest run fetches 11 MB.
const TIMEOUT: Duration = Duration::from_mins(5);
/// Downloads the package `$2` from apt's sources, and unpacks the package in the directory `$1`.
const UNPACK: &str = r#"
cd "$1"
apt-get download -oAcquire::Retries=3 -oAPT::Sandbox::User=root "$2"
dpkg-deb --extract ./*.deb .
"#;
/// Given by `-c`, which apt reads last. The machine's proxy stays in force. Its hooks, its choice
/// of releases and its exceptions for unsigned repositories do not.
const PRIVATE_APT: &str = r#"
Dir::State::Lists "{home}";
Dir::State::status "/dev/null";
Dir::Cache "{home}";
Dir::Etc::SourceList "{home}/sources/sid.list";
Dir::Etc::SourceParts "-";
Dir::Etc::Preferences "/dev/null";
Dir::Etc::PreferencesParts "/dev/null";
APT::Default-Release "";
APT::Architecture "{architecture}";
#clear APT::Architectures;
APT::Sandbox::User "root";
Acquire::AllowInsecureRepositories "false";
Acquire::AllowWeakRepositories "false";
Acquire::AllowDowngradeToInsecureRepositories "false";
Acquire::Languages "none";
Acquire::Retries "3";
Acquire::IndexTargets::deb::DEP-11::DefaultEnabled "false";
#clear APT::Update::Pre-Invoke;
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
"#;

/// A file that Debian and its derivatives, such as Ubuntu, have in a package.
struct SystemFile {
    package: &'static str,
    /// The path below the root directory, in each version of the package.
    paths: &'static [&'static str],
}

impl SystemFile {
    /// Returns the installed file, or else unpacks its package from apt's sources into `scratch`.
    fn find(&self, scratch: &Path) -> Result<PathBuf> {
        let (package, directory) = (self.package, scratch.join(self.package));
        if let Some(file) = self
            .below(Path::new("/"))
            .or_else(|| self.below(&directory))
        {
            return Ok(file);
        }
        fs::create_dir_all(&directory)?;
        run(
            "sh",
            &["-ec", UNPACK, "sh", &directory.to_string_lossy(), package],
        )
        .map_err(|error| {
            format!("{package} is not installed, and apt cannot download it: {error}")
        })?;
        let missing = || format!("{package} has no file {}", self.paths.join(" or ")).into();
        self.below(&directory).ok_or_else(missing)
    }

    fn below(&self, root: &Path) -> Option<PathBuf> {
        let mut files = self.paths.iter().map(|path| root.join(path));
        files.find(|file| file.exists())
    }
}

/// The mirrors of Debian in apt's configuration. A machine without apt has none.
pub(crate) fn configured() -> Vec<String> {
    let listing = run("apt-get", &["update", "--print-uris"]).unwrap_or_default();
    let mut mirrors = Vec::new();
    for mirror in listing.lines().filter_map(mirror_of_index) {
        if !mirrors.iter().any(|known| known == mirror) {
            mirrors.push(mirror.to_owned());
        }
    }
    mirrors
}

/// Debian's default mirror, as the system describes it. Ubuntu has no other mirror of Debian.
pub(crate) fn default(scratch: &Path) -> Result<String> {
    let file = SUITE_TEMPLATES
        .find(scratch)
        .map_err(|error| format!("this machine knows no default mirror of Debian: {error}"))?;
    let templates = String::from_utf8(read(&file)?)?;
    let mirror = mirror_of_sid(&templates)
        .ok_or_else(|| format!("{} names no mirror for sid", file.display()))?;
    Ok(mirror.to_owned())
}

/// The field `BaseURI` of the paragraph that describes the suite sid.
fn mirror_of_sid(templates: &str) -> Option<&str> {
    let describes_sid = |paragraph: &&str| paragraph.lines().any(|line| line == "Suite: sid");
    let mut fields = templates.split("\n\n").find(describes_sid)?.lines();
    let mirror = fields.find_map(|line| line.strip_prefix("BaseURI:"))?;
    Some(mirror.trim().trim_end_matches('/'))
}

/// The mirror in a line such as `'MIRROR/dists/SUITE/InRelease' FILE 0`, if the suite is Debian's.
fn mirror_of_index(line: &str) -> Option<&str> {
    const SUITES: &str = "oldstable stable testing unstable bullseye bookworm trixie forky sid";
    let (uri, _) = line.strip_prefix('\'')?.split_once('\'')?;
    let (mirror, index) = uri.rsplit_once("/dists/")?;
    let suite = index.strip_suffix("/InRelease")?;
    SUITES
        .split(' ')
        .any(|known| known == suite)
        .then_some(mirror)
}

/// Returns the content of `package`, not yet checked. `scratch` is a directory of this process.
pub(crate) fn fetch(mirror: &str, package: &Package, scratch: &Path) -> Result<Vec<u8>> {
    let name = package.file_name();
    let url = format!("{mirror}/{}/{name}", package.directory);
    let path = scratch.join(name);
    let file = &*path.to_string_lossy();
    // apt would continue the file of an earlier attempt.
    let _ = fs::remove_file(&path);
    if Path::new(APT_HELPER).exists() {
        let options = ["-oAcquire::Retries=3", "-oAPT::Sandbox::User=root"];
        run(
            APT_HELPER,
            &[&options[..], &["download-file", &url, file]].concat(),
        )?;
    } else {
        run(
            "curl",
            &["-fsSL", "--retry", "3", "--output", file, "--url", &url],
        )?;
    }
    read(&path)
}

/// The version of `locked` that sid has today. apt checks Debian's signature on the checksum.
pub(crate) fn current(mirror: &str, locked: &Package, scratch: &Path) -> Result<Package> {
    if !Path::new(APT_HELPER).exists() {
        return Err("only a machine with apt can verify one".into());
    }
    let keyring = KEYRING.find(scratch)?;
    let home = scratch.join("apt").join(&locked.architecture);
    fs::create_dir_all(home.join("partial"))?;
    fs::create_dir_all(home.join("sources"))?;
    let source = format!("deb [signed-by={}] {mirror} sid main\n", keyring.display());
    fs::write(home.join("sources/sid.list"), source)?;
    let settings = PRIVATE_APT
        .replace("{home}", &home.to_string_lossy())
        .replace("{architecture}", &locked.architecture);
    let file = home.join("sources/apt.conf");
    fs::write(&file, settings)?;
    let file = &*file.to_string_lossy();
    run("apt-get", &["-c", file, "update", "--error-on=any"])?;
    let name = locked.library.package();
    let record = run(
        "apt-cache",
        &["-c", file, "show", "--no-all-versions", &name],
    )?;
    successor(locked, &record)
}

/// Reads apt's `record` of a package, and accepts it if it can stand in for `locked`.
fn successor(locked: &Package, record: &str) -> Result<Package> {
    let field = |name: &str| {
        let value = record.lines().find_map(|line| line.strip_prefix(name));
        value.ok_or_else(|| format!("the index of sid has no field {name}"))
    };

    let version = field("Version: ")?;
    let series = locked.library.series();
    if !version.starts_with(series) || !is_newer(version, &locked.version) {
        return Err(format!("sid has version {version}, which is not a newer {series}x").into());
    }

    Ok(Package {
        version: version.to_owned(),
        sha256: field("SHA256: ")?.to_owned(),
        ..locked.clone()
    })
}

/// Compares in Debian's order, where `1.18.7~rc3-1` is older than `1.18.7-2`, and `1.18.7.1-1` is
/// newer.
///
/// The locked version itself must not pass. The index could give it another checksum than the lock
/// file does.
fn is_newer(version: &str, locked: &str) -> bool {
    run("dpkg", &["--compare-versions", version, "gt", locked]).is_ok()
}

/// Returns what `program` printed.
fn run(program: &str, arguments: &[&str]) -> Result<String> {
    let mut child = Command::new(program)
        .args(arguments)
        .env("LC_ALL", "C")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| format!("cannot start {program}: {error}"))?;
    let (output, errors) = (collect(child.stdout.take()), collect(child.stderr.take()));
    let deadline = Instant::now() + TIMEOUT;
    while child.try_wait()?.is_none() {
        if Instant::now() > deadline {
            child.kill()?;
            return Err(format!("{program} did not finish within {TIMEOUT:?}").into());
        }
        thread::sleep(Duration::from_millis(10));
    }
    if child.wait()?.success() {
        return Ok(output.join().unwrap_or_default());
    }
    let errors = errors.join().unwrap_or_default();
    Err(errors
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
        .into())
}

/// Reads a pipe to its end, so that the program never waits for room in it.
fn collect(pipe: Option<impl io::Read + Send + 'static>) -> thread::JoinHandle<String> {
    thread::spawn(|| {
        pipe.and_then(|pipe| io::read_to_string(pipe).ok())
            .unwrap_or_default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_suites_of_debian_name_a_mirror() {
        let line = |suite| format!("'http://mirror.example/debian/dists/{suite}/InRelease' file 0");
        let mirror = Some("http://mirror.example/debian");
        assert_eq!(mirror_of_index(&line("trixie")), mirror);
        assert_eq!(mirror_of_index(&line("trixie-security")), None);
        assert_eq!(mirror_of_index("Reading package lists..."), None);
    }

    #[test]
    fn template_of_sid_names_a_mirror() {
        let security = "Suite: stable-security\nBaseURI: http://security.example/\n\n";
        let sid = "Suite: sid\nRepositoryType: deb\nBaseURI: http://mirror.example/debian/\n";
        let mirror = Some("http://mirror.example/debian");
        assert_eq!(mirror_of_sid(&format!("{security}{sid}")), mirror);
        assert_eq!(mirror_of_sid(&format!("Suite: sid\n\n{security}")), None);
    }
}
