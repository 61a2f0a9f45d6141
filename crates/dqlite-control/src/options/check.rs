//! Checks options without accessing the machine.

use std::fmt;

use serde_json::Value;

use super::value_type::without_secrets;
use super::{InitialState, NodeConfig, OptionSpec, ValueType, find, is_given, removal};
use crate::{Options, address};

/// The shortest valid `admin_token`.
pub const MIN_TOKEN_BYTES: usize = 16;

/// An invalid option.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Complaint {
    /// The name of the option.
    pub option: String,
    /// Its value as JSON; empty if the option is missing or secret.
    pub value: String,
    /// The reason, and the valid values.
    pub reason: String,
}

impl Complaint {
    /// Describes what is wrong with the value of an option.
    pub fn new(option: &str, value: &Value, reason: impl Into<String>) -> Self {
        let is_secret = match find(option) {
            Some(spec) => spec.value_type == ValueType::Secret,
            // The name of a secret may be misspelled.
            None => value.as_str().is_some_and(|it| it.len() >= MIN_TOKEN_BYTES),
        };
        Self {
            option: option.into(),
            value: if is_secret {
                String::new()
            } else {
                without_secrets(value).to_string()
            },
            reason: reason.into(),
        }
    }

    fn missing(option: &str, reason: &str) -> Self {
        Self {
            option: option.into(),
            value: String::new(),
            reason: reason.into(),
        }
    }
}

impl fmt::Display for Complaint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            option,
            value,
            reason,
        } = self;
        match value.as_str() {
            "" => write!(f, "{option} {reason}"),
            value => write!(f, "{option} = {value}: {reason}"),
        }
    }
}

/// Returns everything that is wrong with `options`, of which only those in `tables` are valid:
/// first in the order of the tables, then unknown names, contradictions and missing options.
pub fn check(options: &Options, tables: &[&'static [OptionSpec]]) -> Vec<Complaint> {
    let known = || tables.iter().copied().flatten();
    let mut found = Vec::new();
    for spec in known().filter(|spec| is_given(options, spec.name)) {
        let value = &options[spec.name];
        if let Err(reason) = spec.check(value) {
            found.push(Complaint::new(spec.name, value, reason));
        }
    }
    for (name, value) in options {
        if let Some(reason) = removal(name) {
            found.push(Complaint::new(name, value, reason));
        } else if known().all(|spec| spec.name != name) {
            let distance = |spec: &&OptionSpec| edit_distance(name, spec.name);
            let nearest = known().min_by_key(distance).map_or("", |spec| spec.name);
            let reason = format!("unknown option; the nearest known name is {nearest}");
            found.push(Complaint::new(name, value, reason));
        }
    }
    let mut contradictions = contradictions(options);
    contradictions.retain(|one| found.iter().all(|other| other.option != one.option));
    found.extend(contradictions);
    let missing = known().filter(|spec| spec.is_required() && !is_given(options, spec.name));
    found.extend(missing.map(|spec| Complaint::missing(spec.name, "is required")));
    found
}

/// Checks new values for a running node; `null` keeps a value. The error lists all invalid ones.
pub fn check_changes(options: &Options) -> Result<(), String> {
    let complaint = |(name, value): (&String, &Value)| {
        let reason = match find(name) {
            // `Node::set` of version 0.4.0 sends `leader_probe_limit` as `null`, unasked.
            None if value.is_null() && removal(name).is_some() => return None,
            None => removal(name).unwrap_or_else(|| "is not an option".to_owned()),
            Some(_) if value.is_null() => return None,
            Some(option) if option.changes_at_runtime => option.check(value).err()?,
            Some(_) => "cannot be changed while the node runs".to_owned(),
        };
        Some(Complaint::new(name, value, reason).to_string())
    };
    let complaints: Vec<String> = options.iter().filter_map(complaint).collect();
    if complaints.is_empty() {
        Ok(())
    } else {
        Err(complaints.join("; "))
    }
}

/// Returns the options that are valid alone and invalid together with others.
fn contradictions(options: &Options) -> Vec<Complaint> {
    let config = NodeConfig::read_checked(options);
    let mut found = Vec::new();
    let mut complain = |option: &str, reason: String| {
        let value = options.get(option).unwrap_or(&Value::Null);
        found.push(Complaint::new(option, value, reason));
    };
    let (threshold, trailing) = (config.snapshot_threshold, config.snapshot_trailing);
    if trailing < threshold {
        let option = if is_given(options, "snapshot_trailing") {
            "snapshot_trailing"
        } else {
            "snapshot_threshold"
        };
        complain(
            option,
            format!("snapshot_trailing, {trailing}, is less than the threshold, {threshold}"),
        );
    }
    let min = 2.0 * config.election_timeout().as_secs_f64();
    if config.offline_after < min {
        let reason = format!("must be at least 2 election timeouts, which are {min} s");
        complain("offline_after", reason);
    }
    let own = address::canonical(&config.address);
    let cluster = config.canonical_cluster();
    let is_alone = cluster.iter().all(|other| *other == own);
    match config.initial_state {
        InitialState::New if cluster.first().is_some_and(|first| *first != own) => {
            let reason = "this node is not the first of cluster";
            complain("initial_state", reason.into());
        }
        InitialState::Existing if is_alone => {
            let reason = "needs the addresses of the cluster to join";
            complain("initial_state", reason.into());
        }
        _ => {}
    }
    let of_clusters = [
        ("elastic", config.elastic),
        ("discovery_address", config.discovery_address.is_some()),
    ];
    for (option, _) in of_clusters.iter().filter(|(_, is_set)| *is_set && is_alone) {
        complain(
            option,
            "needs the addresses of other nodes in cluster".into(),
        );
    }
    if let Some(other) = options_beside_secret(options) {
        let reason = format!("and {other} exclude each other");
        found.push(Complaint::missing("secret", &reason));
    }
    found.extend(missing_tls_files(options));
    found.extend(wrong_admin_token(&config));
    found.extend(missing_http_file(&config));
    found
}

fn missing_http_file(config: &NodeConfig) -> Option<Complaint> {
    let option = match (&config.http_cert, &config.http_key) {
        (Some(_), None) => "http_key",
        (None, Some(_)) => "http_cert",
        _ => return None,
    };
    let reason = "is missing: http_cert and http_key go together";
    Some(Complaint::missing(option, reason))
}

fn wrong_admin_token(config: &NodeConfig) -> Option<Complaint> {
    let (option, reason) = match (&config.admin_token, &config.admin_token_file) {
        (Some(_), Some(_)) => ("admin_token", "and admin_token_file exclude each other"),
        (Some(token), _) if token.len() < MIN_TOKEN_BYTES => {
            ("admin_token", "must have at least 16 characters")
        }
        (Some(_), _) if config.admin_address.is_none() => ("admin_token", "needs admin_address"),
        (_, Some(_)) if config.admin_address.is_none() => {
            ("admin_token_file", "needs admin_address")
        }
        _ => return None,
    };
    Some(Complaint::missing(option, reason))
}

/// Returns an option that contradicts the secret, if there is one.
fn options_beside_secret(options: &Options) -> Option<&'static str> {
    let given = |name: &&str| is_given(options, name);
    let secrets = ["secret", "secret_file"]
        .into_iter()
        .filter(|name| given(name));
    let files = [
        "tls_cert",
        "tls_key",
        "tls_ca",
        "tls_server_name",
        "tls_admin",
    ];
    match secrets.count() {
        0 => None,
        1 => files.into_iter().find(given),
        _ => Some("secret_file"),
    }
}

fn missing_tls_files(options: &Options) -> Vec<Complaint> {
    let files = ["tls_cert", "tls_key", "tls_ca"];
    if !files.iter().any(|file| is_given(options, file)) {
        return Vec::new();
    }
    let missing = files.iter().filter(|file| !is_given(options, file));
    let reason = "is missing: tls_cert, tls_key and tls_ca go together";
    missing
        .map(|file| Complaint::missing(file, reason))
        .collect()
}

/// Returns the Levenshtein distance.
fn edit_distance(left: &str, right: &str) -> usize {
    let mut row: Vec<usize> = (0..=right.len()).collect();
    for (i, a) in left.bytes().enumerate() {
        let mut diagonal = i;
        row[0] = i + 1;
        for (j, b) in right.bytes().enumerate() {
            let substituted = diagonal + usize::from(a != b);
            let distance = substituted.min(row[j] + 1).min(row[j + 1] + 1);
            diagonal = std::mem::replace(&mut row[j + 1], distance);
        }
    }
    row[right.len()]
}
