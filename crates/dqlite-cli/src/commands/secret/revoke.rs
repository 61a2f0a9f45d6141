//! `dqlite secret revoke`: lets the leader commit a revocation, and checks it on each member.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::thread;
use std::time::{Duration, Instant};

use dqlite_archive::Time;
use dqlite_client::Config;
use dqlite_client::admin::blocking::NodeConnection;
use dqlite_client::blocking::Admin;
use dqlite_client::internal::name_patterns::canonical_name;
use dqlite_client::tls::Facts;
use dqlite_client::tls::internal::Holder;
use dqlite_control::status::{Credential, Revoked, Status};
use dqlite_health::SilenceKind;

use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::target::ClusterArgs;
use crate::cli::terminal_text::escaped_line;
use crate::cluster::survey::{silence_kind, way_to};

/// A member usually learns of a change within a second.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A member that needs longer counts as down.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, clap::Args)]
pub(crate) struct Revoke {
    /// A name that `dqlite sessions`, `secret issue`, `secret show` or `tls show` prints. The name
    /// that was given to `secret issue` stands for all credentials that have it, also later ones.
    #[arg(value_parser = canonical_name)]
    name: String,
    /// Any node of the cluster: HOST:PORT, a URL, or the data directory of a node.
    #[arg(value_name = "TARGET")]
    node: Option<String>,
    /// Accept this name again.
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// A member's address, and its answer.
type MemberReply = (String, Result<Status>);

impl Revoke {
    /// The status is 1 if a member that answers does not follow the change, or refuses the check.
    pub(super) fn run(&self) -> Result<ExitStatus> {
        let config = self.cluster.config_of(self.node.as_deref())?;
        let mut admin = Admin::new(&config);
        let members = admin.cluster()?.into_iter().map(|it| it.address);
        let members: Vec<String> = members.collect();
        if self.undo {
            self.check_is_revoked(&status_of(&config, &admin.leader()?.address)?)?;
        }

        admin.revoke(&self.name, !self.undo)?;
        let answers = self.await_members(&config, members);

        let done = if self.undo {
            format!("undid the revocation of {}", self.name)
        } else {
            format!("revoked {}", self.name)
        };
        writeln!(io::stdout(), "{}", escaped_line(&done))?;
        self.report_matches(&answers)?;
        if self.undo {
            self.report_remaining_names(&answers)?;
        }
        self.report_members(&answers)
    }

    fn check_is_revoked(&self, leader: &Status) -> Result<()> {
        // An upstream leader gives its own error.
        let Some(Revoked { names, .. }) = &leader.revoked else {
            return Ok(());
        };
        if names.contains(&self.name) {
            return Ok(());
        }

        let name = &self.name;
        let text = format!("{name} is not in the list of revoked names: {names:?}");
        Err(Failure::failed(text))
    }

    /// Asks each member until it follows the change, or cannot.
    fn await_members(&self, config: &Config, members: Vec<String>) -> Vec<MemberReply> {
        let deadline = Instant::now() + CONFIRMATION_TIMEOUT;
        let await_member = |address: String| loop {
            let status = status_of(config, &address);
            let lags = matches!(&status, Ok(status) if self.is_followed(status) == Some(false));
            if !lags || Instant::now() >= deadline {
                return (address, status);
            }
            thread::sleep(POLL_INTERVAL);
        };

        thread::scope(|scope| {
            let spawn = |address| scope.spawn(move || await_member(address));
            let threads: Vec<_> = members.into_iter().map(spawn).collect();
            let answers = threads.into_iter().map(thread::ScopedJoinHandle::join);
            answers.map(|it| it.expect("no request panics")).collect()
        })
    }

    /// `None` for an upstream member.
    fn is_followed(&self, status: &Status) -> Option<bool> {
        let is_revoked = status.revoked.as_ref()?.names.contains(&self.name);
        Some(is_revoked != self.undo)
    }

    /// The credentials with this name that a member has seen since its start.
    fn matches(&self, answers: &[MemberReply]) -> Vec<Holder> {
        // Several members may have seen one certificate.
        let mut seen = BTreeMap::new();
        for it in statuses(answers).flat_map(|status| &status.credentials) {
            seen.insert((&it.subject, &it.names, it.not_after), it);
        }
        let holders = seen.into_values().map(holder);
        holders.filter(|it| it.is_named(&self.name)).collect()
    }

    /// A misspelt name must not look like a success, and a shared name not like that of one client.
    fn report_matches(&self, answers: &[MemberReply]) -> Result<()> {
        let matched = self.matches(answers);
        for Holder { facts, .. } in &matched {
            let name = facts.shown_name();
            let namesakes = matched.iter().filter(|it| it.facts.shown_name() == name);
            let line = if namesakes.count() > 1 {
                format!("{name} ({})", details(facts))
            } else {
                name.to_owned()
            };
            writeln!(io::stdout(), "  matches {}", escaped_line(&line))?;
        }

        // An upstream member does not tell what it has seen.
        let is_known = statuses(answers).any(|status| status.revoked.is_some());
        if matched.is_empty() && is_known && !self.undo {
            warn(&format!(
                "{} matches no credential that a checked member has seen since its start; check \
                 the name with `dqlite sessions` or `dqlite secret show`",
                self.name
            ))?;
        }
        Ok(())
    }

    /// A credential has several names, and each of them revokes it.
    fn report_remaining_names(&self, answers: &[MemberReply]) -> Result<()> {
        // A member does not record a credential that it refuses. So the name itself stands for a
        // credential, and for the certificate of a host.
        let common_name = self.name.strip_prefix("cn=").unwrap_or(&self.name);
        let mut concerned = self.matches(answers);
        concerned.push(Holder {
            facts: Facts {
                subject: format!("CN={common_name}"),
                names: vec![self.name.clone()],
                ..Facts::default()
            },
            is_credential: true,
        });

        let lists = statuses(answers).filter_map(|status| status.revoked.as_ref());
        let remaining: BTreeSet<&String> = lists.flat_map(|list| &list.names).collect();
        for other in remaining {
            if *other != self.name && concerned.iter().any(|it| it.is_named(other)) {
                warn(&format!(
                    "{other} is still revoked, and also matches a credential of the name {}",
                    self.name
                ))?;
            }
        }
        Ok(())
    }

    fn report_members(&self, answers: &[MemberReply]) -> Result<ExitStatus> {
        let mut exit = ExitStatus::Success;
        for (address, status) in answers {
            match status {
                Ok(status) => {
                    if let Some(problem) = self.problem(status) {
                        warn(&format!("{address} {problem}"))?;
                        exit = ExitStatus::Failed;
                    }
                }
                Err(reason) if is_refusal(reason) => {
                    warn(&format!(
                        "{address} refuses the check; the change is committed, but checking it \
                         takes the secret, or a certificate that may administer ({reason})"
                    ))?;
                    exit = ExitStatus::Failed;
                }
                Err(reason) => warn(&format!(
                    "{address} was not checked; it follows the change as soon as it reaches \
                     another member ({reason})"
                ))?,
            }
        }
        Ok(exit)
    }

    fn problem(&self, status: &Status) -> Option<&'static str> {
        match (self.is_followed(status), self.undo) {
            (Some(true), false) if status.tls.is_none() => {
                Some("has no TLS, so it accepts everybody")
            }
            (Some(true), _) | (None, true) => None,
            (Some(false), false) => Some("still accepts the name; see `dqlite cluster status`"),
            (Some(false), true) => Some("still refuses the name; check its option tls_revoked"),
            (None, false) => Some("is an upstream node, and still accepts the name; upgrade it"),
        }
    }
}

fn holder(credential: &Credential) -> Holder {
    let facts = Facts {
        subject: credential.subject.clone(),
        names: credential.names.clone(),
        not_after: credential.not_after,
        ..Facts::default()
    };
    Holder {
        facts,
        is_credential: credential.limited,
    }
}

/// What tells apart certificates that are shown under one name.
fn details(facts: &Facts) -> String {
    let seconds = u64::try_from(facts.not_after).unwrap_or(0);
    let expiry = Time(seconds.saturating_mul(1000));
    if facts.names.is_empty() {
        format!("expires {expiry}")
    } else {
        format!("{}; expires {expiry}", facts.names_text())
    }
}

fn statuses(answers: &[MemberReply]) -> impl Iterator<Item = &Status> {
    answers.iter().filter_map(|(_, it)| it.as_ref().ok())
}

/// Without an error of the client, the member has sent only the public part of its status.
fn is_refusal(failure: &Failure) -> bool {
    let error = failure.client_error.as_ref();
    error.is_none_or(|it| silence_kind(it) == SilenceKind::Refusing)
}

fn status_of(config: &Config, address: &str) -> Result<Status> {
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    let mut node = NodeConnection::open(config, &way_to(&config.hosts, address)?, deadline)?;
    // An upstream node has no status, and revokes nothing.
    let Some(document) = node.status(Duration::ZERO, deadline)? else {
        return Ok(Status::default());
    };

    let status = Status::from_json(&document)?;
    if status.is_public_part() {
        return Err(Failure::failed(
            "only an administrator sees the revoked names",
        ));
    }
    Ok(status)
}

fn warn(text: &str) -> io::Result<()> {
    writeln!(io::stderr(), "warning: {}", escaped_line(text))
}
