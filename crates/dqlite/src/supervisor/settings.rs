//! Decides with which version and options a shared node runs, whichever program has started it.
//! PURE.
//!
//! | a program brings | the node |
//! |---|---|
//! | a newer version | takes it |
//! | an older version, or fewer options | keeps what it has |
//! | an option that the node lacks | takes it |
//! | another value | takes it, once no running program names a different one |
//! | a value that the node has given up | takes it, once all programs have named it for a while |
//! | another address or other secrets | refuses the program |
//!
//! The fifth row ends all restarts in turns. Without it, two timers with different values would
//! each restart the node whenever they run.

use std::fmt;
use std::path::PathBuf;

use dqlite_control::Options;
use dqlite_control::options::find;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Among the options, the keys of an archive in S3. They must come from a program that names the
/// archive, and not from the one that happened to start the supervisor.
pub(crate) const ARCHIVE_VARIABLES: &str = "the variables AWS_*";

/// A program reaches the node with these options, so none of them may differ or be missing.
const ACCESS: [&str; 5] = [
    "address",
    "tls_ca",
    "tls_cert",
    "tls_key",
    "tls_server_name",
];
/// The content of these options counts, and only the caller can read a file.
const SECRETS: [&str; 2] = ["secret", "secret_file"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Version(u32, u32, u32);

/// What a program brings, or what the node runs with.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) executable: PathBuf,
    /// `None` if the executable has not told it.
    pub(crate) version: Option<Version>,
    /// Only the options that were named.
    pub(crate) options: Options,
    /// The options and values that the node has given up. A program has none.
    pub(crate) replaced: Vec<(String, Value)>,
}

/// The programs that use a node.
#[derive(Debug)]
pub(crate) struct Programs<'a> {
    pub(crate) settings: Vec<&'a Settings>,
    /// True if their settings have been the same for longer than a deployment takes.
    pub(crate) are_steady: bool,
}

/// What one program gets.
#[derive(Debug, PartialEq)]
pub(crate) struct Decision {
    /// The next settings of the node, which may be the present ones.
    pub(crate) next: Settings,
    /// The options whose value changes.
    pub(crate) changed: Vec<String>,
    pub(crate) is_upgrade: bool,
    /// The options whose value the program does not get.
    pub(crate) disputed: Vec<String>,
}

/// Decides for `program`, which is one of `all`.
pub(crate) fn decide(running: &Settings, program: &Settings, all: &Programs<'_>) -> Decision {
    let mut decision = Decision {
        next: running.clone(),
        changed: Vec::new(),
        is_upgrade: program.is_newer_than(running),
        disputed: Vec::new(),
    };
    if decision.is_upgrade {
        decision.next.executable.clone_from(&program.executable);
        decision.next.version = program.version;
    }

    for (name, wanted) in &program.options {
        let present = running.options.get(name);
        let in_force = present.cloned().or_else(|| Some(find(name)?.default()));
        if SECRETS.contains(&name.as_str())
            || in_force.as_ref().is_some_and(|it| is_same(it, wanted))
        {
            continue;
        }

        // A default that a program names is a value like any other.
        let mut named = all.settings.iter().filter_map(|it| it.options.get(name));
        let chosen =
            in_force.filter(|value| present.is_some() || named.any(|it| is_same(it, value)));
        if let Some(present) = &chosen {
            if !may_replace(running, name, wanted, all) {
                decision.disputed.push(name.clone());
                continue;
            }
            if !running.has_given_up(name, present) {
                decision.next.replaced.push((name.clone(), present.clone()));
            }
        }
        decision.next.options.insert(name.clone(), wanted.clone());
        decision.changed.push(name.clone());
    }
    decision
}

fn may_replace(running: &Settings, name: &str, wanted: &Value, all: &Programs<'_>) -> bool {
    let mut values = all.settings.iter().map(|it| it.options.get(name));
    if running.has_given_up(name, wanted) {
        all.are_steady && values.all(|value| value.is_some_and(|it| is_same(it, wanted)))
    } else {
        values.flatten().all(|value| is_same(value, wanted))
    }
}

/// Returns the options, other than the secret, for which a program is refused.
pub(crate) fn other_protection(running: &Settings, program: &Settings) -> Vec<String> {
    let mut names: Vec<String> = ACCESS.map(str::to_owned).into();
    names.retain(|name| running.options.get(name) != program.options.get(name));

    for (name, wanted) in &program.options {
        let protects = name.starts_with("admin_token") || name.starts_with("tls_");
        let present = running.options.get(name);
        if protects && present.is_some_and(|it| !is_same(it, wanted)) && !names.contains(name) {
            names.push(name.clone());
        }
    }
    names
}

/// Python sends 60 where Rust sends 60.0.
fn is_same(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Number(one), Value::Number(other)) if one.is_f64() || other.is_f64() => {
            one.as_f64() == other.as_f64()
        }
        (Value::Array(one), Value::Array(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(a, b)| is_same(a, b))
        }
        _ => one == other,
    }
}

impl Settings {
    pub(crate) fn is_newer_than(&self, other: &Self) -> bool {
        other.version.is_some() && self.version > other.version
    }

    fn has_given_up(&self, name: &str, value: &Value) -> bool {
        let mut replaced = self.replaced.iter();
        replaced.any(|(option, former)| option == name && is_same(former, value))
    }
}

impl Decision {
    pub(crate) const fn changes_anything(&self) -> bool {
        self.is_upgrade || !self.changed.is_empty()
    }

    pub(crate) fn needs_restart(&self) -> bool {
        let changes_at_runtime = |name: &String| find(name).is_some_and(|it| it.changes_at_runtime);
        self.is_upgrade || !self.changed.iter().all(changes_at_runtime)
    }

    /// Names what changes, without any value: some values are secret.
    pub(crate) fn summary(&self) -> String {
        let mut parts = self.changed.clone();
        if let Some(version) = self.next.version.filter(|_| self.is_upgrade) {
            parts.insert(0, format!("version {version}"));
        }
        parts.join(", ")
    }
}

impl Version {
    /// Reads `1.2.3`, and ignores a suffix such as `-rc.1`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(['.', '-', '+']).map(|part| part.parse().ok());
        Some(Self(numbers.next()??, numbers.next()??, numbers.next()??))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.0, self.1, self.2)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn program(version: &str, options: &Value) -> Settings {
        Settings {
            executable: version.into(),
            version: Version::parse(version),
            options: options.as_object().unwrap().clone(),
            replaced: Vec::new(),
        }
    }

    fn weighing(weight: u32) -> Settings {
        program("1.0.0", &json!({ "weight": weight }))
    }

    /// Applies changes until there is none. Returns their number and the disputed options.
    fn settle(node: &mut Settings, all: &[&Settings], are_steady: bool) -> (usize, Vec<String>) {
        let programs = Programs {
            settings: all.to_vec(),
            are_steady,
        };
        for changes in 0..=all.len() {
            let decisions: Vec<_> = all.iter().map(|it| decide(node, it, &programs)).collect();
            match decisions.iter().find(|it| it.changes_anything()) {
                Some(decision) => *node = decision.next.clone(),
                None => {
                    return (
                        changes,
                        decisions.into_iter().flat_map(|it| it.disputed).collect(),
                    );
                }
            }
        }
        panic!("the node restarts in turns");
    }

    #[test]
    fn order_of_starts_decides_neither_version_nor_options() {
        let programs = [
            program("0.9.0", &json!({ "archive": "/a" })),
            program("0.10.0", &json!({})),
            program("0.9.0", &json!({ "archive": "/a", "weight": 2 })),
        ];
        let wanted = program("0.10.0", &json!({ "archive": "/a", "weight": 2 }));

        for order in [
            [0, 1, 2],
            [0, 2, 1],
            [1, 0, 2],
            [1, 2, 0],
            [2, 0, 1],
            [2, 1, 0],
        ] {
            let mut node = programs[order[0]].clone();
            for index in order {
                settle(&mut node, &[&programs[index]], false);
            }
            assert_eq!(node, wanted, "{order:?}");
        }
    }

    #[test]
    fn new_value_waits_for_the_programs_with_the_old_one() {
        let (old, new) = (weighing(1), weighing(2));
        let mut node = old.clone();

        let disputed = vec!["weight".to_owned()];
        assert_eq!(settle(&mut node, &[&old, &new], true), (0, disputed));
        assert_eq!(settle(&mut node, &[&new], false), (1, Vec::new()));
        assert_eq!(node.options, new.options);
    }

    #[test]
    fn named_default_is_not_replaced_while_its_program_runs() {
        let (default, other) = (weighing(0), weighing(2));
        let mut node = program("1.0.0", &json!({}));

        let disputed = vec!["weight".to_owned()];
        assert_eq!(settle(&mut node, &[&default, &other], true), (0, disputed));
    }

    #[test]
    fn programs_that_take_turns_restart_the_node_once() {
        let (one, other, server) = (weighing(1), weighing(2), program("1.0.0", &json!({})));

        for (beside, are_steady) in [(vec![&server], true), (Vec::new(), false)] {
            let (mut node, mut restarts) = (one.clone(), 0);
            for timer in [&other, &one].repeat(5) {
                restarts += settle(
                    &mut node,
                    &[beside.clone(), vec![timer]].concat(),
                    are_steady,
                )
                .0;
            }
            assert_eq!(restarts, 1);
        }
    }

    #[test]
    fn former_value_returns_when_all_programs_keep_naming_it() {
        let (old, new) = (weighing(1), weighing(2));
        let mut node = old.clone();
        settle(&mut node, &[&new], false);

        assert_eq!(settle(&mut node, &[&old], true), (1, Vec::new()));
        assert_eq!(node.options, old.options);
    }

    #[test]
    fn default_and_other_spelling_change_nothing() {
        let mut node = program(
            "1.0.0",
            &json!({ "offline_after": 20, "secret_file": "/a" }),
        );
        let same = json!({ "offline_after": 20.0, "weight": 0, "secret_file": "/copy" });
        let unknown_version = program("", &same);

        assert_eq!(
            settle(&mut node, &[&unknown_version], true),
            (0, Vec::new())
        );
    }

    #[test]
    fn program_may_leave_out_a_token_but_not_contradict_it() {
        let with = |options| program("1.0.0", &options);
        let node = with(json!({ "address": "h:1", "admin_token": "a" }));

        assert!(other_protection(&node, &with(json!({ "address": "h:1" }))).is_empty());
        let other = with(json!({ "address": "h:2", "admin_token": "b", "tls_ca": "/ca" }));
        assert_eq!(
            other_protection(&node, &other),
            ["address", "tls_ca", "admin_token"]
        );
    }
}
