//! Commands about the members of the cluster. Their output is that of go-dqlite's shell.

use std::io::Write as _;
use std::path::Path;

use dqlite_client::blocking::Admin;
use dqlite_client::internal::platform;
use dqlite_client::{NodeInfo, Role};
use serde::Serialize;

use super::super::{Shell, confirm};
use super::{Call, Flow};
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Context as _, Failure, Result};
use crate::cluster::members;
use crate::format::Mode;

/// The names that go-dqlite uses in JSON.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Member<'a> {
    #[serde(rename = "ID")]
    id: u64,
    address: &'a str,
    role: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Description {
    failure_domain: u64,
    weight: u64,
}

fn admin(shell: &Shell) -> Admin {
    let interrupt = shell.session.interrupt().clone();
    Admin::new(shell.session.config()).with_interrupt(Box::new(move || interrupt.was_pressed()))
}

/// Runs `ask` so that Ctrl-C ends it.
pub(super) fn ask<T>(
    shell: &Shell,
    ask: impl FnOnce(&mut Admin) -> dqlite_client::Result<T>,
) -> Result<T> {
    let interrupt = shell.session.interrupt().clone();
    let running = interrupt.start();
    let answer = ask(&mut admin(shell));
    if answer.is_err() && running.was_pressed() {
        return Err(Failure::new(ExitStatus::Interrupted, "interrupted"));
    }
    Ok(answer?)
}

pub(super) fn cluster(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    if !call.words.is_empty() {
        return Err(call.usage());
    }
    let members = ask(shell, Admin::cluster)?;
    let text = if shell.settings.mode == Mode::Json {
        json(&members.iter().map(member).collect::<Vec<_>>())?
    } else {
        let line =
            |member: &NodeInfo| format!("{:x}|{}|{}\n", member.id, member.address, member.role);
        members.iter().map(line).collect()
    };
    shell.print(&text)?;
    Ok(Flow::Continue)
}

fn member(member: &NodeInfo) -> Member<'_> {
    Member {
        id: member.id,
        address: &member.address,
        role: member.role.to_wire(),
    }
}

/// JSON with tabs, as go-dqlite writes it.
fn json(value: &impl Serialize) -> Result<String> {
    let mut text = Vec::new();
    let tabs = serde_json::ser::PrettyFormatter::with_indent(b"\t");
    let mut serializer = serde_json::Serializer::with_formatter(&mut text, tabs);
    value.serialize(&mut serializer)?;
    Ok(String::from_utf8(text)?)
}

pub(super) fn leader(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    if !call.words.is_empty() {
        return Err(call.usage());
    }
    let leader = ask(shell, Admin::leader)?;
    shell.print(&leader.address)?;
    Ok(Flow::Continue)
}

pub(super) fn describe(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let address = call.one()?;
    let found = ask(shell, |admin| admin.describe(address))?;
    let text = match shell.settings.mode {
        Mode::Json => json(&Description {
            failure_domain: found.failure_domain,
            weight: found.weight,
        })?,
        _ => format!("{address}|{}|{}", found.failure_domain, found.weight),
    };
    shell.print(&text)?;
    Ok(Flow::Continue)
}

pub(super) fn weight(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let [address, weight] = call.words.as_slice() else {
        return Err(call.usage());
    };
    let weight = weight.parse().map_err(|_| call.usage())?;
    ask(shell, |admin| admin.weight(address, weight))?;
    Ok(Flow::Continue)
}

pub(super) fn add(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let [id, address] = call.words.as_slice() else {
        return Err(call.usage());
    };
    let id = members::id(id).ok_or_else(|| call.usage())?;
    ask(shell, |admin| admin.add(id, address, Role::Spare))?;
    Ok(Flow::Continue)
}

pub(super) fn assign(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let [address, role] = call.words.as_slice() else {
        return Err(call.usage());
    };
    let role = members::role(role).map_err(|_| call.usage())?;
    let id = id_of(shell, address)?;
    ask(shell, |admin| admin.assign(id, role))?;
    Ok(Flow::Continue)
}

pub(super) fn remove(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let address = call.one()?;
    let member = member_at(shell, address)?;
    let is_interactive = shell.session.options().is_interactive;
    let danger =
        format!("{address} is a voter, and the cluster survives fewer failures without it");
    if is_interactive && member.role == Role::Voter && !confirm(&danger)? {
        return Err(Failure::unsafe_without_force("nothing was changed"));
    }
    ask(shell, |admin| admin.remove(member.id))?;
    Ok(Flow::Continue)
}

pub(super) fn transfer(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let to = match call.at_most_one()? {
        Some(address) => Some(id_of(shell, address)?),
        None => None,
    };
    ask(shell, |admin| admin.transfer(to))?;
    Ok(Flow::Continue)
}

fn id_of(shell: &Shell, address: &str) -> Result<u64> {
    Ok(member_at(shell, address)?.id)
}

fn member_at(shell: &Shell, address: &str) -> Result<NodeInfo> {
    let members = ask(shell, Admin::cluster)?;
    let found = members.iter().find(|member| member.address == address);
    let unknown = || members::unknown(&format!("no member has the address {address}"), &members);
    found.cloned().ok_or_else(unknown)
}

/// `.dump ADDRESS [DATABASE]`: writes the files of a database to the current directory.
pub(super) fn dump_files(shell: &mut Shell, address: &str, database: &str) -> Result<()> {
    let files = ask(shell, |admin| admin.dump_from(address, database))?;
    for file in files.iter().filter(|file| !file.content.is_empty()) {
        let name = Path::new(&file.name).file_name().unwrap_or_default();
        let mut options = platform::private_file();
        options.write(true).truncate(shell.is_go_dqlite);
        options
            .create(shell.is_go_dqlite)
            .create_new(!shell.is_go_dqlite);
        let written = options
            .open(name)
            .and_then(|mut opened| opened.write_all(&file.content));
        written.context(format_args!("write {}", Path::new(name).display()))?;
    }
    shell.print("OK")
}
