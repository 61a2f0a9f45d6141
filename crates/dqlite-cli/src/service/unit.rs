//! The systemd unit for the command line of this process.
//!
//! The service runs as a user of its own, who cannot read private files. So systemd reads them at
//! each start, and gives the service copies: its credentials.

use std::fmt::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{self, Path, PathBuf};
use std::{env, fs};

use dqlite_control::Options;
use dqlite_control::options::is_given;

use crate::cli::failure::{Context as _, Result};

const UNIT: &str = include_str!("dqlite.service");
/// The only place to which the service can write.
const STATE_DIRECTORY: &str = "/var/lib/dqlite";
/// The options that name a file: those with a secret, and the others.
const PRIVATE_FILES: [&str; 5] = [
    "secret_file",
    "tls_key",
    "http_key",
    "admin_token_file",
    "archive_key_file",
];
const PUBLIC_FILES: [&str; 3] = ["tls_cert", "tls_ca", "http_cert"];
/// The name of the credential for the configuration file.
const CONFIGURATION: &str = "configuration";
/// systemd replaces this in `ExecStart`.
const CREDENTIALS: &str = "${CREDENTIALS_DIRECTORY}";

/// A unit that can be installed as it is.
#[derive(Debug)]
pub(crate) struct Unit {
    pub(crate) text: String,
    /// What will not work in the service, although it works in this process.
    pub(crate) warnings: Vec<String>,
}

impl Unit {
    /// `options` are those of the configuration `file` and of the command line.
    pub(crate) fn new(file: Option<&Path>, options: &Options) -> Result<Self> {
        let executable = env::current_exe().context("find this executable")?;
        let mut warnings = Vec::new();
        let options = with_environment_secret(options, &mut warnings);
        let path = |name: &str| Some(Path::new(options.get(name)?.as_str()?));
        if path("data_dir").is_some_and(|directory| !directory.starts_with(STATE_DIRECTORY)) {
            warnings.push(format!(
                "the service can only write to {STATE_DIRECTORY}: move data_dir there, or replace \
                 DynamicUser in the unit by User and ReadWritePaths"
            ));
        }
        match path("archive") {
            Some(place) if place.starts_with("s3:") => warnings.push(
                "the service does not get the AWS variables: add an EnvironmentFile to the unit"
                    .to_owned(),
            ),
            Some(place) if !place.starts_with(STATE_DIRECTORY) => warnings.push(
                "the service cannot write to archive: add ReadWritePaths to the unit".to_owned(),
            ),
            _ => {}
        }
        if !is_public(&executable) {
            let executable = executable.display();
            warnings.push(format!("the user of the service cannot read {executable}"));
        }

        // A file that the service reads itself can change while it runs.
        let is_hidden = |path: &&Path| path.is_relative() || !is_public(path);
        let private = PRIVATE_FILES.map(|name| (name, path(name)));
        let hidden = PUBLIC_FILES.map(|name| (name, path(name).filter(is_hidden)));
        let mut credentials = Vec::new();
        for (name, path) in private.into_iter().chain(hidden) {
            credentials.extend(
                path.map(path::absolute)
                    .transpose()?
                    .map(|path| (name, path)),
            );
        }

        let mut command = vec![quoted(&executable.to_string_lossy())];
        let copied: Vec<&str> = credentials.iter().map(|(name, _)| *name).collect();
        let flags: Vec<String> = copied.iter().copied().map(flag).collect();
        for word in without_flags(env::args().skip(1), &flags) {
            command.push(match file.filter(|file| *file == Path::new(&word)) {
                Some(file) => configuration(path::absolute(file)?, &mut credentials),
                None => quoted(&word),
            });
        }
        command.extend(
            copied
                .iter()
                .map(|name| format!("{} {CREDENTIALS}/{name}", flag(name))),
        );
        let text = UNIT
            .replace("@CREDENTIALS@", &load_lines(&credentials))
            .replace("@COMMAND@", &command.join(" "));
        Ok(Self { text, warnings })
    }
}

/// The service does not have this environment. Without the secret, it would accept everybody.
fn with_environment_secret(options: &Options, warnings: &mut Vec<String>) -> Options {
    let mut options = options.clone();
    let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
    let own = ["secret", "secret_file", "tls_cert"];
    if own.iter().any(|name| is_given(&options, name)) {
        return options;
    }
    if variable("DQLITE_SECRET").is_some() {
        let text = "the service does not get DQLITE_SECRET and has no secret: set secret_file";
        warnings.push(text.to_owned());
    } else if let Some(file) = variable("DQLITE_SECRET_FILE") {
        options.insert("secret_file".to_owned(), file.into());
    }
    options
}

/// The word for the configuration file, which is private if it contains a secret.
fn configuration(file: PathBuf, credentials: &mut Vec<(&str, PathBuf)>) -> String {
    if is_public(&file) {
        return quoted(&file.to_string_lossy());
    }
    credentials.push((CONFIGURATION, file));
    format!("{CREDENTIALS}/{CONFIGURATION}")
}

/// Returns true if every user can read the file, also one with temporary directories of its own.
fn is_public(path: &Path) -> bool {
    let allows = |path: &Path, bit| {
        fs::metadata(path).is_ok_and(|found| found.permissions().mode() & bit != 0)
    };
    let is_reachable = |path: &Path| {
        !path.starts_with("/tmp")
            && !path.starts_with("/var/tmp")
            && path.ancestors().skip(1).all(|parent| allows(parent, 0o001))
    };
    allows(path, 0o004)
        && is_reachable(path)
        && fs::canonicalize(path).is_ok_and(|target| is_reachable(&target))
}

fn flag(option: &str) -> String {
    format!("--{}", option.replace('_', "-"))
}

/// Removes `--print-unit`, and these flags with their values.
fn without_flags(mut words: impl Iterator<Item = String>, flags: &[String]) -> Vec<String> {
    let mut kept = Vec::new();
    while let Some(word) = words.next() {
        let name = word.split_once('=').map_or(word.as_str(), |(name, _)| name);
        if flags.contains(&word) {
            words.next();
        } else if word != "--print-unit" && flags.iter().all(|flag| flag != name) {
            kept.push(word);
        }
    }
    kept
}

fn load_lines(credentials: &[(&str, PathBuf)]) -> String {
    let mut lines = String::new();
    if !credentials.is_empty() {
        lines.push_str("# The service gets copies of these files. Restart it after a change.\n");
    }
    for (name, path) in credentials {
        let path = path.to_string_lossy().replace('%', "%%");
        // Writing to a string cannot fail.
        let _ = writeln!(lines, "LoadCredential={name}:{path}");
    }
    lines
}

/// Quotes a word for `ExecStart`, where `%` and `$` have a meaning.
fn quoted(word: &str) -> String {
    let word = word.replace('%', "%%").replace('$', "$$");
    if word
        .chars()
        .all(|c| c.is_alphanumeric() || "-_./:,=%$@+".contains(c))
        && !word.is_empty()
    {
        return word;
    }
    format!("\"{}\"", word.replace('\\', r"\\").replace('"', "\\\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted() {
        assert_eq!(quoted("/etc/dqlite/n.toml"), "/etc/dqlite/n.toml");
        assert_eq!(quoted("50%"), "50%%");
        assert_eq!(quoted("a b\"c"), "\"a b\\\"c\"");
        assert_eq!(quoted(""), "\"\"");
    }
}
