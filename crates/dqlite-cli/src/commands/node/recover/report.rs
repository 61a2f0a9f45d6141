//! The words in which `dqlite recover` explains a plan and its result.

use std::path::Path;

use dqlite_node::host::offline_recovery::{RecoveryPlan, SetAside};
use dqlite_node::storage::inspection::Inspection;
use serde_json::json;

use crate::cli::failure::Result;
use crate::cli::report::{print_json, print_table};
use crate::commands::node::doctor::{describe, end, member, print_lines};
use crate::recovery::Applied;
use crate::recovery::readdress::{self, NewAddress};

/// A plan and everything that it is about.
pub(super) struct Advice<'a> {
    pub(super) plan: &'a RecoveryPlan,
    pub(super) directories: &'a [Inspection],
    pub(super) readdress: &'a [NewAddress],
    pub(super) needless: bool,
}

impl Advice<'_> {
    /// Prints the plan, or what was done.
    pub(super) fn print(&self, as_json: bool, applied: Option<&Applied>) -> Result<()> {
        if as_json {
            return self.print_json(applied);
        }
        let best = &self.directories[self.plan.chosen];
        let rows: Vec<_> = self.directories.iter().map(|one| self.row(one)).collect();
        print_table(&["directory", "node", "log ends at", ""], &rows)?;
        let mut lines = vec![("", String::new()), ("recovers", shown(&best.path))];
        lines.extend(diverged(self.plan));
        lines.extend(self.missing(best).map(|text| ("may miss", text)));
        if applied.is_none() && self.plan.may_miss_writes() {
            let text = "a continuous backup can have them; save it first: \
                 `dqlite restore ARCHIVE DATABASE -o FILE`";
            lines.push(("", text.to_owned()));
        }
        lines.extend(damaged_pages(best));
        match applied {
            Some(applied) => lines.extend(done(applied, self.directories.len())),
            None if self.needless => {
                lines.push(("what to do", needless(self.plan)));
            }
            None => {
                let address = readdress::of(self.readdress, best).unwrap_or_default();
                let text = format!("{address} becomes a single-node cluster, with a new id");
                lines.push(("--apply", text));
                if self.directories.len() > 1 {
                    let text = "the other nodes join it when they start, and get its data";
                    lines.push(("", text.to_owned()));
                }
                let text = "the directories of today are kept as DIR.before-recover-TIME";
                lines.push(("", text.to_owned()));
                let text = "no lost node may ever run again with its old data; nothing was changed";
                lines.push(("note", text.to_owned()));
            }
        }
        print_lines(&lines)
    }

    fn row(&self, directory: &Inspection) -> Vec<String> {
        let best = &self.directories[self.plan.chosen];
        let info = directory.contents.info.as_ref();
        let mut notes = Vec::new();
        if directory.path == best.path {
            notes.push("most advanced");
        }
        if self.plan.diverged.contains(&directory.path) {
            notes.push("diverged");
        }
        if directory.is_damaged() {
            notes.push("corrupt");
        }
        if directory.contents.left.is_some() {
            notes.push("had left the cluster");
        }
        vec![
            shown(&directory.path),
            info.map_or_else(|| "unknown".to_owned(), |info| info.address.clone()),
            end(directory),
            notes.join(", "),
        ]
    }

    /// What may be missing besides the writes of the directories that have diverged.
    fn missing(&self, best: &Inspection) -> Option<String> {
        if best.log.cut {
            return Some(format!(
                "everything after {}, where the log is corrupt",
                end(best)
            ));
        }

        let (compared, voters) = (self.plan.compared, self.plan.voters());
        let absent = self.plan.absent.iter();
        let absent: Vec<_> = absent.map(|member| member.address.as_str()).collect();
        if !self.plan.may_miss_writes() {
            Some(format!(
                "nothing that was acknowledged ({compared} of {voters} voters compared)"
            ))
        } else if absent.is_empty() && !self.plan.diverged.is_empty() {
            None
        } else {
            Some(format!(
                "the last writes, if they had reached only {} ({compared} of {voters} voters \
                 compared)",
                absent.join(" and ")
            ))
        }
    }

    fn print_json(&self, applied: Option<&Applied>) -> Result<()> {
        let plan = self.plan;
        let directories: Vec<_> = self.directories.iter().map(describe).collect();
        print_json(&json!({
            "directories": directories,
            "recovers": self.directories[plan.chosen].path,
            "voters": plan.voters(),
            "compared": plan.compared,
            "absent": plan.absent.iter().map(member).collect::<Vec<_>>(),
            "diverged": plan.diverged,
            "may_miss_writes":
                plan.may_miss_writes() || self.directories[plan.chosen].log.cut,
            "needed": !self.needless,
            "applied": applied.is_some(),
            "member": applied.and_then(|applied| applied.member.as_ref()).map(member),
            "kept": applied.map(|applied| kept(&applied.kept)),
        }))
    }
}

/// The lines about the commits that the chosen directory has replaced by others.
fn diverged(plan: &RecoveryPlan) -> Vec<(&'static str, String)> {
    let mut lines = Vec::new();
    for path in &plan.diverged {
        let text = format!(
            "the writes that {} has committed since the logs diverged, as after a restore of a \
             machine from an image",
            path.display()
        );
        lines.push(("loses", text));
    }

    if !lines.is_empty() {
        let text = "to read them, recover a copy of that directory alone, and serve it at another \
             address; to keep them and lose the other side's instead, name only that directory";
        lines.push(("", text.to_owned()));
    }
    lines
}

/// The lines about pages that a recovery cannot bring back, whatever the log has.
fn damaged_pages(directory: &Inspection) -> Vec<(&'static str, String)> {
    let mut lines = Vec::new();
    for finding in &directory.findings {
        if finding.is_about_pages() {
            lines.push(("damaged", finding.problem.clone()));
        }
    }

    if !lines.is_empty() {
        let text = "the other databases are recovered, but a recent copy of a damaged one can have \
             the same damage; drop and restore each database in which errors remain";
        lines.push(("", text.to_owned()));
    }
    lines
}

/// Prints what happens with directories whose nodes join another cluster.
pub(super) fn join(
    as_json: bool,
    directories: &[Inspection],
    address: &str,
    applied: Option<&Applied>,
) -> Result<()> {
    if as_json {
        let directories: Vec<_> = directories.iter().map(describe).collect();
        return print_json(&json!({
            "directories": directories,
            "joins": address,
            "applied": applied.is_some(),
            "kept": applied.map(|applied| kept(&applied.kept)),
        }));
    }
    let text = match applied {
        Some(_) => format!("start the nodes: they join {address} and get its data"),
        None => format!("--apply replaces the data by that of {address}; nothing was changed"),
    };
    let mut lines = vec![("what to do", text), trust_step(address)];
    for SetAside(path) in applied.iter().flat_map(|applied| &applied.kept) {
        lines.push(("kept", shown(path)));
    }
    print_lines(&lines)
}

/// The reason why a recovery is not needed.
pub(super) fn needless(plan: &RecoveryPlan) -> String {
    format!(
        "these nodes are a majority ({} of {} voters): start them, they need no recovery",
        plan.compared,
        plan.voters()
    )
}

fn done(applied: &Applied, directories: usize) -> Vec<(&'static str, String)> {
    let mut lines = Vec::new();
    if let Some(member) = &applied.member {
        let text = format!(
            "{} is a single-node cluster, with the id {}",
            member.address, member.id
        );
        lines.push(("done", text));
        let others = if directories > 1 {
            ", then the others"
        } else {
            ""
        };
        let text = format!(
            "start this node{others}; new nodes need {} in their list of members",
            member.address
        );
        lines.extend([("what to do", text), trust_step(&member.address)]);
    }
    for SetAside(path) in &applied.kept {
        lines.push(("kept", shown(path)));
    }
    lines
}

/// The recovered node has forgotten the other members, so without TLS it would refuse them.
fn trust_step(first: &str) -> (&'static str, String) {
    let text = format!("without a secret, start {first} with all nodes in its cluster list");
    ("", text)
}

fn kept(paths: &[SetAside]) -> Vec<String> {
    paths.iter().map(|SetAside(path)| shown(path)).collect()
}

fn shown(path: &Path) -> String {
    path.display().to_string()
}
