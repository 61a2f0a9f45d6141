//! Finds mirrors of Debian, and downloads from them by apt's downloader or by curl. Nothing needs
//! root.

use std::path::{Path, PathBuf};
use std::{env, fs};

use crate::{Result, program, read};

/// Knows the machine's proxy and credentials for mirrors, which curl does not.
const APT_HELPER: &str = "/usr/lib/apt/apt-helper";
/// For a server that sends nothing, or behind a firewall that drops the packets.
const SILENCE_TIMEOUT_SECONDS: u8 = 20;
const RETRIES: u8 = 3;
/// The package that describes Debian's suites. Ubuntu has it too.
const TEMPLATES_PACKAGE: &str = "python-apt-common";
/// The path of that description below the root directory, in each version of the package.
const TEMPLATES_PATHS: [&str; 2] = [
    "usr/share/python-apt/templates/debian.info",
    "usr/share/python-apt/templates/Debian.info",
];
/// Downloads the package `$2` from apt's sources, and unpacks the package in the directory `$1`.
const UNPACK: &str = r#"
cd "$1"
apt-get download -oAcquire::Retries=3 -oAPT::Sandbox::User=root "$2"
dpkg-deb --extract ./*.deb .
"#;

/// Returns the content of `url`, not yet checked. It also stays in `file`.
pub(crate) fn download(url: &str, file: &Path) -> Result<Vec<u8>> {
    if !url.starts_with("file:") {
        check_online().map_err(|error| format!("{url}: {error}"))?;
    }

    // apt would continue the file of an earlier attempt.
    let _ = fs::remove_file(file);

    let name = &*file.to_string_lossy();
    let (retries, seconds) = (&RETRIES.to_string(), &SILENCE_TIMEOUT_SECONDS.to_string());
    if Path::new(APT_HELPER).exists() {
        let arguments = [
            &format!("-oAcquire::Retries={retries}"),
            &format!("-oAcquire::http::Timeout={seconds}"),
            "-oAPT::Sandbox::User=root",
            "download-file",
            url,
            name,
        ];
        program::output(APT_HELPER, &arguments)?;
    } else {
        let limits = ["--connect-timeout", seconds, "--speed-time", seconds];
        let request = ["-fsSL", "--retry", retries, "--output", name, "--url", url];
        program::output("curl", &[&limits[..], &request].concat())
            .map_err(|error| format!("{url}: {error}"))?;
    }
    read(file)
}

/// Fails if the user has told cargo to stay away from the network.
fn check_online() -> Result<()> {
    if env::var("CARGO_NET_OFFLINE").is_ok_and(|value| value == "true") {
        return Err("not fetched, because CARGO_NET_OFFLINE is true".into());
    }
    Ok(())
}

/// The sources of apt that may be mirrors of Debian. A machine without apt has none.
pub(crate) fn configured() -> Vec<String> {
    let listing = program::output("apt-get", &["update", "--print-uris"]).unwrap_or_default();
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
    let file = suite_templates(scratch)
        .map_err(|error| format!("this machine knows no default mirror of Debian: {error}"))?;
    let templates = String::from_utf8(read(&file)?)?;
    let mirror = mirror_of_sid(&templates)
        .ok_or_else(|| format!("{} names no mirror for sid", file.display()))?;
    Ok(mirror.to_owned())
}

/// Returns the installed description of Debian's suites, or else unpacks it into `scratch`.
fn suite_templates(scratch: &Path) -> Result<PathBuf> {
    let below = |root: &Path| {
        let files = TEMPLATES_PATHS.map(|path| root.join(path));
        files.into_iter().find(|file| file.exists())
    };
    let (package, directory) = (TEMPLATES_PACKAGE, scratch.join(TEMPLATES_PACKAGE));
    if let Some(file) = below(Path::new("/")).or_else(|| below(&directory)) {
        return Ok(file);
    }

    if program::output("apt-get", &["--version"]).is_err() {
        return Err("it has no apt".into());
    }
    check_online().map_err(|error| format!("{package}: {error}"))?;

    fs::create_dir_all(&directory)?;
    let arguments = ["-ec", UNPACK, "sh", &directory.to_string_lossy(), package];
    if let Err(error) = program::output("sh", &arguments) {
        return Err(
            format!("{package} is not installed, and apt cannot download it: {error}").into(),
        );
    }
    let missing = || format!("{package} has no file {}", TEMPLATES_PATHS.join(" or ")).into();
    below(&directory).ok_or_else(missing)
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
