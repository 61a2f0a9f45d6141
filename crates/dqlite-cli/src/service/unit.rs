//! The systemd unit for the command line of this process.
//!
//! The service runs as a user of its own, who cannot read private files. So systemd reads them at
//! each start, and gives the service copies: its credentials.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{self, Path, PathBuf};
use std::{env, fs};

use dqlite_control::Options;
use dqlite_control::options::{ValueType, all};
use serde_json::Value;

use super::unit_environment::{Carried, Environment, has_password, with_secret_file};
use super::{OptionSources, time_to_stop};
use crate::cli::failure::{Context as _, Failure, Result};

const UNIT: &str = include_str!("dqlite.service");
/// The only place to which the service can write, and the directory to which systemd links it.
const STATE_DIRECTORY: &str = "/var/lib/dqlite";
const PRIVATE_STATE_DIRECTORY: &str = "/var/lib/private/dqlite";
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
    /// `options` are those of the file, the variables and the flags. Fails if the unit would
    /// contain a secret.
    pub(crate) fn new(sources: &OptionSources<'_>, options: &Options) -> Result<Self> {
        let executable = env::current_exe().context("find this executable")?;
        let environment = environment();
        let options = with_secret_file(&environment, options);

        // A flag overrides the file and the variables, so it can give the service another path.
        let mut credentials = copied_files(&options)?;
        let mut replaced = Vec::new();
        for (name, _) in &credentials {
            replaced.push((*name, format!("{CREDENTIALS}/{name}")));
        }
        for (name, value) in absolute_paths(&options)? {
            if credentials.iter().all(|(copied, _)| *copied != name) {
                replaced.push((name, quoted(&value)));
            }
        }

        let flags = &sources.flags.options;
        let mut overridden: Vec<&str> = flags.keys().map(String::as_str).collect();
        overridden.extend(replaced.iter().map(|(name, _)| *name));
        let mut carried = Carried::new(&environment, &options, &overridden);
        let place = flags.get("archive").and_then(Value::as_str);
        if place.is_some_and(has_password) {
            let refusal = "--archive: remove USER:PASSWORD@ from it";
            carried.refusals.push(refusal.to_owned());
        }
        if !carried.refusals.is_empty() {
            return Err(Failure::usage(format!(
                "no unit was printed: every user can read a unit, and these may be secrets:\n  {}",
                carried.refusals.join("\n  ")
            )));
        }

        let mut read_files = vec![executable.clone()];
        read_files.extend(absolute(&options, "extensions")?);
        for (name, path) in carried.files {
            let path = path::absolute(path)?;
            carried.variables.insert(name, path.display().to_string());
            read_files.push(path);
        }
        let mut warnings = carried.warnings;
        warnings.extend(unwritable_paths(&options)?);
        for path in read_files.iter().filter(|path| !is_public(path)) {
            let path = path.display();
            warnings.push(format!("the user of the service cannot read {path}"));
        }

        let command = command(&executable, sources.file, &replaced, &mut credentials)?;
        let mut start = load_lines(&credentials);
        for (name, value) in &carried.variables {
            start.push(format!(
                "Environment={}",
                literal(&format!("{name}={value}"))
            ));
        }
        start.push(format!("ExecStart={command}"));
        let text = render(&options, &start)?;
        Ok(Self { text, warnings })
    }
}

/// Fills the template. `start` has the lines that start the node.
fn render(options: &Options, start: &[String]) -> Result<String> {
    let mut lines = Vec::new();
    for line in UNIT.lines() {
        match line {
            "@MOUNTS@" => {
                for path in absolute(options, "data_dir")? {
                    let path = literal(&path.to_string_lossy());
                    lines.push(format!("RequiresMountsFor={path}"));
                }
            }
            "@COMMAND@" => lines.extend_from_slice(start),
            "@STOP_TIMEOUT@" => {
                let seconds = time_to_stop(options).as_secs();
                lines.push(format!("TimeoutStopSec={seconds}"));
            }
            _ => lines.push(line.to_owned()),
        }
    }

    // A line break in a value would begin another setting, and a backslash would swallow one.
    let is_broken = |line: &&String| line.contains(char::is_control) || line.ends_with(['\\', ' ']);
    if let Some(line) = lines.iter().find(is_broken) {
        return Err(Failure::usage(format!(
            "no unit was printed: a value has a control character, or ends with a space or a \
             backslash: {line:?}"
        )));
    }
    Ok(lines.join("\n") + "\n")
}

fn environment() -> Environment {
    let mut environment = Environment::new();
    for (name, value) in env::vars_os().filter(|(_, value)| !value.is_empty()) {
        let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
        environment.insert(name.into_owned(), value.into_owned());
    }
    environment
}

/// The command line of this process, with the words `replaced` as the values of their options.
fn command(
    executable: &Path,
    file: Option<&Path>,
    replaced: &[(&str, String)],
    credentials: &mut Vec<(&str, PathBuf)>,
) -> Result<String> {
    let mut command = vec![quoted(&executable.to_string_lossy())];
    let flags: Vec<String> = replaced.iter().map(|(name, _)| flag(name)).collect();
    for word in without_flags(env::args().skip(1), &flags) {
        command.push(match file.filter(|file| *file == Path::new(&word)) {
            Some(file) => configuration(path::absolute(file)?, credentials),
            None => quoted(&word),
        });
    }

    for (name, word) in replaced {
        command.push(format!("{} {word}", flag(name)));
    }
    Ok(command.join(" "))
}

/// The paths in an option. A URL is none.
fn paths<'a>(options: &'a Options, name: &str) -> Vec<&'a Path> {
    let values = match options.get(name) {
        Some(Value::Array(values)) => values.iter().collect(),
        Some(value) => vec![value],
        None => Vec::new(),
    };
    let texts = values.into_iter().filter_map(Value::as_str);
    texts
        .filter(|it| !it.contains("://"))
        .map(Path::new)
        .collect()
}

fn absolute(options: &Options, name: &str) -> Result<Vec<PathBuf>> {
    let paths = paths(options, name).into_iter();
    paths.map(|path| Ok(path::absolute(path)?)).collect()
}

/// New values for the options that have a relative path. A service starts in another directory.
fn absolute_paths(options: &Options) -> Result<Vec<(&'static str, String)>> {
    let mut values = Vec::new();
    for option in all() {
        let is_path = matches!(option.value_type, ValueType::Path | ValueType::PathOrBool);
        if is_path
            && paths(options, option.name)
                .iter()
                .any(|it| it.is_relative())
        {
            let paths = absolute(options, option.name)?;
            let texts: Vec<_> = paths.iter().map(|path| path.to_string_lossy()).collect();
            values.push((option.name, texts.join(",")));
        }
    }
    Ok(values)
}

/// The files of which the service gets copies. One that it reads itself can change while it runs.
fn copied_files(options: &Options) -> Result<Vec<(&'static str, PathBuf)>> {
    let mut files = Vec::new();
    for name in PRIVATE_FILES.into_iter().chain(PUBLIC_FILES) {
        for path in absolute(options, name)? {
            if PRIVATE_FILES.contains(&name) || !is_public(&path) {
                files.push((name, path));
            }
        }
    }
    Ok(files)
}

/// A warning for each option that names a place to which the service cannot write.
fn unwritable_paths(options: &Options) -> Result<Vec<String>> {
    let is_writable = |path: &PathBuf| {
        path.starts_with(STATE_DIRECTORY) || path.starts_with(PRIVATE_STATE_DIRECTORY)
    };

    let mut warnings = Vec::new();
    if !absolute(options, "data_dir")?.iter().all(is_writable) {
        warnings.push(format!(
            "the service can only write to {STATE_DIRECTORY}: move data_dir there, or replace \
             DynamicUser in the unit by User and ReadWritePaths"
        ));
    }
    for name in ["archive", "unix_socket"] {
        if !absolute(options, name)?.iter().all(is_writable) {
            warnings.push(format!(
                "the service cannot write to {name}: add ReadWritePaths to the unit"
            ));
        }
    }
    Ok(warnings)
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

fn load_lines(credentials: &[(&str, PathBuf)]) -> Vec<String> {
    let mut lines = Vec::new();
    if !credentials.is_empty() {
        let comment = "# The service gets copies of these files. Restart it after a change.";
        lines.push(comment.to_owned());
    }
    for (name, path) in credentials {
        let path = path.to_string_lossy().replace('%', "%%");
        lines.push(format!("LoadCredential={name}:{path}"));
    }
    lines
}

/// Quotes a word for `ExecStart`, where `$` has a meaning, too.
fn quoted(word: &str) -> String {
    literal(&word.replace('$', "$$"))
}

/// Quotes a word for a setting, where `%` has a meaning.
fn literal(word: &str) -> String {
    let word = word.replace('%', "%%");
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
        assert_eq!(quoted("$A"), "$$A");
        assert_eq!(literal("A=$B 5%"), "\"A=$B 5%%\"");
    }
}
