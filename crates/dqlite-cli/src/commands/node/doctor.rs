//! `dqlite doctor`: explains the data directory of a node, without changing it.

use std::path::PathBuf;

use dqlite_node::storage::inspection::{Inspection, Severity};
use dqlite_proto::NodeInfo;
use serde_json::{Value, json};

use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Context as _, Result};
use crate::cli::report::print_json;
use crate::cli::terminal_text::escaped_line;
use crate::recovery::surroundings::Surroundings;

/// Inspect the data directory of a stopped node: its identity, its last log entry, any corruption,
/// and what to do. Read-only.
#[derive(Debug, clap::Args)]
#[command(after_help = "Exit status: 0 fine, 1 warnings, 2 corrupt, 5 in use by a node.")]
pub(crate) struct Doctor {
    /// The data directory.
    directory: PathBuf,
    #[command(flatten)]
    surroundings: Surroundings,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Runs the command.
pub(crate) fn run(options: &Doctor) -> Result<ExitStatus> {
    let mut found = Inspection::read(&options.directory)
        .context(format_args!("read {}", options.directory.display()))?;
    let others = options.surroundings.check(&found);
    found.findings.extend(others);
    if options.json {
        let mut report = describe(&found);
        report["engine"] = json!(std::env::current_exe().ok());
        print_json(&report)?;
    } else {
        print(&found)?;
    }
    Ok(match (&found.used_by, found.findings.is_empty()) {
        (Some(_), _) => ExitStatus::Unsafe,
        _ if found.is_damaged() => ExitStatus::Damaged,
        (_, false) => ExitStatus::Failed,
        (_, true) => ExitStatus::Success,
    })
}

/// A directory as JSON. Ids are texts, because many programs round large numbers.
pub(crate) fn describe(found: &Inspection) -> Value {
    let info = found.contents.info.as_ref();
    let end = found.log.end.map(|end| {
        json!({
            "term": end.term,
            "index": end.index,
        })
    });
    let findings = found.findings.iter().map(|finding| {
        json!({
            "severity": severity(finding.severity),
            "subject": finding.subject,
            "problem": finding.problem,
            "advice": finding.advice,
        })
    });
    let members = found.log.configuration.members.iter().map(member);
    json!({
        "path": found.path,
        "used_by": found.used_by,
        "id": info.map(|info| info.id.to_string()),
        "address": info.map(|info| &info.address),
        "log_end": end,
        "snapshot": found.log.snapshot,
        "members": members.collect::<Vec<_>>(),
        "bytes": found.bytes,
        "free_bytes": found.free_bytes,
        "findings": findings.collect::<Vec<_>>(),
        "unchecked": found.unchecked,
        "kept_damaged": found.kept_damaged,
    })
}

/// A member as JSON.
pub(crate) fn member(member: &NodeInfo) -> Value {
    json!({
        "id": member.id.to_string(),
        "address": member.address,
        "role": member.role.name(),
    })
}

/// The end of a log in words.
pub(crate) fn end(found: &Inspection) -> String {
    match found.log.end {
        Some(end) => format!("entry {} of term {}", end.index, end.term),
        None => "no data".to_owned(),
    }
}

fn severity(severity: Severity) -> &'static str {
    match severity {
        Severity::Damage => "damage",
        Severity::Warning => "warning",
    }
}

fn print(found: &Inspection) -> Result<()> {
    let info = found.contents.info.as_ref();
    let node = info.map_or_else(
        || "unknown: there is no info.yaml".to_owned(),
        |info| format!("{}, id {}", info.address, info.id),
    );
    let members = &found.log.configuration.members;
    let members = members.iter().map(|member| {
        let own = info.is_some_and(|info| info.id == member.id);
        let this = if own { ", this node" } else { "" };
        format!("{} ({}{this})", member.address, member.role.name())
    });
    let mebibytes = |bytes: u64| bytes.div_ceil(1 << 20);
    let mut lines = vec![
        ("directory", found.path.display().to_string()),
        ("node", node),
    ];
    if let Some(by) = &found.used_by {
        let text = format!("{by}; the data is only checked while no node runs");
        lines.push(("in use by", text));
    } else {
        lines.push(("log ends at", end(found)));
        lines.push(("members", members.collect::<Vec<_>>().join(", ")));
    }
    let size = format!(
        "{} MiB, {} MiB free",
        mebibytes(found.bytes),
        found.free_bytes >> 20
    );
    lines.push(("size", size));
    lines.extend(results(found));
    print_lines(&lines)
}

/// The findings, and what could not be checked.
fn results(found: &Inspection) -> Vec<(&'static str, String)> {
    let mut lines = Vec::new();
    for name in &found.kept_damaged {
        let text = format!("{name}: corrupt data that was moved aside; the node does not need it");
        lines.push(("kept", text));
    }
    for name in &found.unchecked {
        let text = format!("{name}: has no checksum; the next snapshot will have one");
        lines.push(("not checked", text));
    }
    for finding in &found.findings {
        let text = format!("{}: {}", finding.subject, finding.problem);
        lines.push((severity(finding.severity), text));
        lines.push(("  what to do", finding.advice.clone()));
    }
    if found.findings.is_empty() && found.used_by.is_none() {
        let result = match found.unchecked[..] {
            [] => "nothing is wrong",
            _ => "no corruption was found, but not all data could be checked",
        };
        lines.push(("result", result.to_owned()));
    }
    lines
}

/// Prints lines with a label.
pub(crate) fn print_lines(lines: &[(&str, String)]) -> Result<()> {
    use std::io::Write as _;
    let mut out = std::io::stdout().lock();
    for (label, text) in lines {
        let line = format!("{label:13}{}", escaped_line(text));
        writeln!(out, "{}", line.trim_end())?;
    }
    Ok(out.flush()?)
}
