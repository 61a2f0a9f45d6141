//! What a unit takes over from the environment of the command that prints it. PURE.
//!
//! A service does not inherit that environment. So each variable that the node would read goes into
//! the unit. Every user can read a unit, so a variable with a secret is refused.

use std::collections::BTreeMap;

use dqlite_archive::{Archive, VariableKind};
use dqlite_control::Options;
use dqlite_control::network::TRUSTED_NETWORKS_VARIABLE;
use dqlite_control::options::{ValueType, find, is_given};

use super::variables;

/// The variables that are not empty.
pub(super) type Environment = BTreeMap<String, String>;

/// SQLite and the time functions of a node read these.
const PROCESS_VARIABLES: [&str; 4] = ["SQLITE_TMPDIR", "TMPDIR", "TZ", "TZDIR"];
const USE_FILE: &str = "write it to a private file, and name that file in";
const USE_DROP_IN: &str = "unset it for this command, and give it to the service in a private \
                           EnvironmentFile, with `systemctl edit`";

/// What becomes of the variables that the node would read.
#[derive(Debug, Default)]
pub(super) struct Carried {
    pub(super) variables: Environment,
    /// Variables that name a file, which the service must be able to read.
    pub(super) files: Environment,
    /// For each variable with a secret, its name and the remedy.
    pub(super) refusals: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl Carried {
    /// `options` are those from all sources. The command of the unit has flags for `overridden`.
    pub(super) fn new(environment: &Environment, options: &Options, overridden: &[&str]) -> Self {
        let mut carried = Self::default();
        for (name, value) in environment {
            carried.add_option(name, value, overridden);
        }
        if environment.contains_key("DQLITE_SECRET") && !has_own_tls(options) {
            carried.refuse("DQLITE_SECRET", &format!("{USE_FILE} DQLITE_SECRET_FILE"));
        }

        // The option `env` precedes the environment, and stays in the configuration file.
        let own = |name: &str| options.get("env")?.get(name)?.as_str();
        let inherited = |name: &str| environment.get(name).filter(|_| own(name).is_none());

        let libraries = is_given(options, "extensions").then_some("LD_LIBRARY_PATH");
        let names = PROCESS_VARIABLES.into_iter().chain(libraries);
        for name in names.chain([TRUSTED_NETWORKS_VARIABLE]) {
            if let Some(value) = inherited(name) {
                carried.add(name, value, VariableKind::Plain);
            }
        }

        if let Some(place) = options.get("archive").and_then(|place| place.as_str()) {
            let value_of = |name: &str| own(name).map(str::to_owned).or(inherited(name).cloned());
            let archive = Archive::variables(place, &value_of);
            for (name, kind) in archive.used {
                if let Some(value) = inherited(&name) {
                    carried.add(&name, value, kind);
                }
            }
            if let Some(problem) = archive.problem {
                carried.warnings.push(format!(
                    "the service cannot use archive yet: {problem}. Give it the AWS variables in \
                     a private EnvironmentFile, with `systemctl edit`"
                ));
            }
        }
        carried
    }

    fn add_option(&mut self, name: &str, value: &str, overridden: &[&str]) {
        let Some(option) = variables::option_name(name) else {
            return;
        };
        let Some(option) = find(&option) else {
            return self.warnings.push(variables::ignored(name));
        };

        match option.value_type {
            ValueType::Secret => {
                let file = variables::name(&format!("{}_file", option.name));
                self.refuse(name, &format!("{USE_FILE} {file}"));
            }
            ValueType::Environment => {
                self.refuse(
                    name,
                    "write it as the table env of a private configuration file",
                );
            }
            _ if overridden.contains(&option.name) => {}
            _ => self.add(name, value, VariableKind::Plain),
        }
    }

    fn add(&mut self, name: &str, value: &str, kind: VariableKind) {
        let list = match kind {
            _ if has_password(value) => return self.refuse(name, "remove USER:PASSWORD@ from it"),
            VariableKind::Secret => return self.refuse(name, USE_DROP_IN),
            VariableKind::File => &mut self.files,
            VariableKind::Plain => &mut self.variables,
        };
        list.insert(name.to_owned(), value.to_owned());
    }

    fn refuse(&mut self, name: &str, remedy: &str) {
        self.refusals.push(format!("{name}: {remedy}"));
    }
}

/// Adds `DQLITE_SECRET_FILE` where a node takes it. Without it, the service would have no TLS.
pub(super) fn with_secret_file(environment: &Environment, options: &Options) -> Options {
    let mut options = options.clone();
    let has_secret = has_own_tls(&options) || environment.contains_key("DQLITE_SECRET");
    if let Some(file) = environment
        .get("DQLITE_SECRET_FILE")
        .filter(|_| !has_secret)
    {
        options.insert("secret_file".to_owned(), file.as_str().into());
    }
    options
}

/// Returns true if the text contains a URL with a user, as the endpoint of an archive may.
pub(super) fn has_password(text: &str) -> bool {
    let has_user = |scheme| text.split_once(scheme).is_some_and(|it| it.1.contains('@'));

    // A prefix may contain `@`, and a key in front of the bucket may contain a slash.
    let bucket = text
        .strip_prefix("s3://")
        .and_then(|it| it.split(['/', '?']).next());
    has_user("http://") || has_user("https://") || bucket.is_some_and(|it| it.contains([':', '@']))
}

fn has_own_tls(options: &Options) -> bool {
    let names = ["secret", "secret_file", "tls_cert"];
    names.iter().any(|name| is_given(options, name))
}
