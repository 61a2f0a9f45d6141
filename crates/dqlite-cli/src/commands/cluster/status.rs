//! `dqlite cluster status`.

use std::io::{self, Write as _};

use dqlite_health::{Diagnosis, MemberHealth, Survey, Verdict};
use dqlite_proto::Role;
use serde_json::{Value, json};

use super::Target;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::Result;
use crate::cli::report::{print_json, print_table};
use crate::cli::terminal_text::escaped_line;
use crate::cluster::survey::{runtime, surveyor};

const COLUMNS: [&str; 12] = [
    "address", "role", "domain", "weight", "position", "lag", "disk", "memory", "reads", "version",
    "state", "id",
];
const UNKNOWN: &str = "unknown";

/// Options of `dqlite cluster status`.
#[derive(Debug, clap::Args)]
pub(crate) struct Status {
    #[command(flatten)]
    target: Target,
}

pub(super) fn run(options: &Status) -> Result<ExitStatus> {
    let mut surveyor = surveyor(&options.target.config()?);
    let (survey, diagnosis) = runtime()?.block_on(surveyor.examine());
    print(&survey, Some(&diagnosis), options.target.json)?;
    Ok(match diagnosis.verdict {
        Verdict::Healthy => ExitStatus::Success,
        Verdict::Unreachable => ExitStatus::Unreachable,
        _ => ExitStatus::Failed,
    })
}

/// Prints the members, and the diagnosis if there is one.
pub(super) fn print(survey: &Survey, diagnosis: Option<&Diagnosis>, as_json: bool) -> Result<()> {
    let members = MemberHealth::all(survey);
    if as_json {
        return print_json(&report(survey, &members, diagnosis));
    }
    if members.is_empty() {
        let reasons = survey.answers.iter().map(|(address, answer)| {
            let text = match answer {
                Ok(_) => "has no cluster yet",
                Err(silence) => &silence.reason,
            };
            vec![address.clone(), text.to_owned()]
        });
        print_table(&["address", "state"], &reasons.collect::<Vec<_>>())?;
    } else {
        print_table(&COLUMNS, &members.iter().map(row).collect::<Vec<_>>())?;
    }
    let Some(Diagnosis {
        verdict, advice, ..
    }) = diagnosis
    else {
        return Ok(());
    };
    let (verdict, advice) = (verdict.name(), escaped_line(advice));
    Ok(writeln!(io::stdout(), "\n{verdict:12} {advice}")?)
}

fn row(member: &MemberHealth<'_>) -> Vec<String> {
    let (info, answer) = (member.info, member.answer.as_ref());
    let metadata = answer.ok().and_then(|answer| answer.metadata);
    let number = |number: Option<u64>| number.map(|number| number.to_string());
    let lag = match info.role {
        Role::Spare => Some("-".to_owned()),
        _ => number(member.lag()),
    };
    let cells = [
        number(member.position()),
        lag,
        disk(member),
        memory(member),
        reads(member),
        version(member),
    ];
    let mut row = vec![
        info.address.clone(),
        if member.leads {
            "leader"
        } else {
            info.role.name()
        }
        .to_owned(),
        number(metadata.map(|metadata| metadata.failure_domain)).unwrap_or_default(),
        number(metadata.map(|metadata| metadata.weight)).unwrap_or_default(),
    ];
    row.extend(cells.map(|cell| cell.unwrap_or_else(|| UNKNOWN.to_owned())));
    row.push(match answer {
        Ok(answer) => format!("answers in {:.1} ms", answer.took.as_secs_f64() * 1e3),
        Err(silence) => silence.reason.clone(),
    });
    row.push(info.id.to_string());
    row
}

fn disk(member: &MemberHealth<'_>) -> Option<String> {
    let free = member.disk_free_bytes().map(size);
    let parts = [
        member.disk_state().map(str::to_owned),
        free.map(|free| format!("{free} free")),
    ];
    let parts = parts.into_iter().flatten();
    parts.reduce(|state, free| format!("{state}, {free}"))
}

fn memory(member: &MemberHealth<'_>) -> Option<String> {
    let used = size(member.memory_bytes()?);
    Some(match member.memory_limit_bytes() {
        Some(limit) => format!("{used} of {}", size(limit)),
        None => used,
    })
}

fn reads(member: &MemberHealth<'_>) -> Option<String> {
    let mut parts = vec![format!("{:.0} %", member.read_share()? * 100.0)];
    if let Some(wait) = member.read_wait_ms() {
        parts.push(format!("wait {wait:.1} ms"));
    }
    if member.has_read_permit() == Some(true) {
        parts.push("permit".to_owned());
    }
    if let Some(wait) = member.commit_wait_ms() {
        parts.push(format!("commits wait {wait:.1} ms"));
    }
    Some(parts.join(", "))
}

fn version(member: &MemberHealth<'_>) -> Option<String> {
    let version = member.version()?;
    Some(match member.build() {
        Some(build) => format!("{version} ({build})"),
        None => version.to_owned(),
    })
}

fn size(bytes: u64) -> String {
    if bytes < 10 << 30 {
        return format!("{} MiB", bytes >> 20);
    }
    format!("{} GiB", bytes >> 30)
}

fn report(survey: &Survey, members: &[MemberHealth<'_>], diagnosis: Option<&Diagnosis>) -> Value {
    let leader = members.iter().find(|member| member.leads);
    let mut report = json!({
        "leader": leader.map(|leader| json!({
            "id": leader.info.id.to_string(),
            "address": leader.info.address,
        })),
        "members": members.iter().map(describe).collect::<Value>(),
    });
    if let Some(diagnosis) = diagnosis {
        report["verdict"] = json!(diagnosis.verdict.name());
        report["advice"] = json!(diagnosis.advice);
        report["can_commit"] = json!(diagnosis.can_commit);
        report["failure_tolerance"] = json!(diagnosis.failure_tolerance);
        report["unreachable"] = unreachable(survey);
    }
    report
}

fn describe(member: &MemberHealth<'_>) -> Value {
    let answer = member.answer.as_ref().ok();
    let metadata = answer.and_then(|answer| answer.metadata);
    let mut described = json!({
        "id": member.info.id.to_string(),
        "address": member.info.address,
        "role": member.info.role.name(),
        "leader": member.leads,
        "online": answer.is_some(),
        "reason": member.answer.as_ref().err().map(|silence| &silence.reason),
        "latency_ms": answer.map(|answer| answer.took.as_secs_f64() * 1e3),
        "failure_domain": metadata.map(|metadata| metadata.failure_domain),
        "weight": metadata.map(|metadata| metadata.weight),
    });
    for (name, value) in member.statistics() {
        described[name] = value;
    }
    described
}

fn unreachable(survey: &Survey) -> Value {
    let answers = survey.answers.iter();
    answers
        .filter_map(|(address, answer)| {
            let reason = &answer.as_ref().err()?.reason;
            Some(json!({ "address": address, "reason": reason }))
        })
        .collect()
}
