//! The configuration file of a user: profiles, which are targets with a name, and the settings of
//! the interactive shell.
//!
//! ```toml
//! [profile.work]                        # dqlite shell @work
//! url = "dqlites://h1:9001,h2:9001/app"
//! ca = "/etc/dqlite/ca.pem"
//!
//! [shell]
//! mode = "box"
//! ```

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use dqlite_client::internal::whole_file::{self, Limit};
use serde::Deserialize;

use super::failure::{Failure, Result};

/// The content of the file.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct ConfigFile {
    profile: BTreeMap<String, Profile>,
    pub(crate) shell: ShellSettings,
}

/// A cluster with the options that it needs.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Profile {
    pub(crate) url: String,
    pub(crate) ca: Option<PathBuf>,
    pub(crate) cert: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
    pub(crate) tls_server_name: Option<String>,
    pub(crate) timeout: Option<String>,
}

/// Settings of the interactive shell. Scripts do not read them.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct ShellSettings {
    pub(crate) mode: Option<String>,
    pub(crate) null: Option<String>,
    pub(crate) headers: Option<bool>,
    pub(crate) timer: bool,
    /// Asks before statements that change or delete all rows.
    pub(crate) safe_updates: bool,
    /// Dot commands and statements that run at the start.
    pub(crate) run: Vec<String>,
}

impl Default for ShellSettings {
    fn default() -> Self {
        Self {
            mode: None,
            null: None,
            headers: None,
            timer: true,
            safe_updates: true,
            run: Vec::new(),
        }
    }
}

impl ConfigFile {
    /// Reads `DQLITE_CONFIG`, or else `dqlite/config.toml` in the folder for configuration. A
    /// missing file is an empty one.
    pub(crate) fn read() -> Result<Self> {
        path().map_or_else(|| Ok(Self::default()), |path| Self::read_from(&path))
    }

    fn read_from(path: &Path) -> Result<Self> {
        let wrong = |reason: &dyn std::fmt::Display| {
            Failure::usage(format!("{}: {reason}", path.display()))
        };
        let text = match whole_file::read_text(path, Limit::SETTINGS) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            read => read.map_err(|error| wrong(&error))?,
        };
        toml::from_str(&text).map_err(|error| wrong(&error.to_string().trim_end()))
    }

    /// The profile with this name.
    pub(crate) fn profile(&self, name: &str) -> Result<&Profile> {
        self.profile.get(name).ok_or_else(|| {
            let known: Vec<&str> = self.profile.keys().map(String::as_str).collect();
            let known = match known.as_slice() {
                [] => "there is none in config.toml".to_owned(),
                known => format!("there are {}", known.join(", ")),
            };
            Failure::usage(format!("no profile {name}; {known}"))
        })
    }
}

fn path() -> Option<PathBuf> {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    if let Some(path) = variable("DQLITE_CONFIG") {
        return Some(path.into());
    }
    let home = || Some(PathBuf::from(variable(crate::system::HOME)?).join(".config"));
    let folder = variable("XDG_CONFIG_HOME").map(PathBuf::from).or_else(home);
    Some(folder?.join("dqlite/config.toml"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::exit_status::ExitStatus;

    fn read(text: &str) -> Result<ConfigFile> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("config.toml");
        std::fs::write(&path, text).unwrap();
        ConfigFile::read_from(&path)
    }

    #[test]
    fn profiles_are_found_by_name() {
        let file = read("[profile.work]\nurl = 'h1:1/app'\n[shell]\nmode = 'box'\n").unwrap();
        assert_eq!(file.profile("work").unwrap().url, "h1:1/app");
        assert_eq!(file.shell.mode.as_deref(), Some("box"));
        let error = file.profile("home").unwrap_err().to_string();
        assert_eq!(error, "no profile home; there are work");
        assert!(read("").unwrap().shell.safe_updates);
    }

    #[test]
    fn mistakes_are_reported_with_their_line() {
        let error = read("[shell]\ncolour = 1\n").unwrap_err();
        assert_eq!(error.status, ExitStatus::Usage);
        let error = error.to_string();
        assert!(
            error.contains("line 2") && error.contains("colour"),
            "{error}"
        );
        assert!(read(&"#".repeat((1 << 20) + 1)).is_err());
    }
}
