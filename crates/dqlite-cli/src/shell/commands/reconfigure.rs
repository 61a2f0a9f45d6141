//! `.reconfigure`: go-dqlite's command after the loss of a majority, done by `dqlite recover`.

use std::path::Path;
use std::process::Stdio;

use dqlite_client::NodeInfo;
use dqlite_client::internal::info_yaml::StoredIdentity;
use dqlite_client::internal::whole_file::{self, Limit};
use dqlite_client::node_store::{NodeStore as _, YamlFile};
use dqlite_control::address::canonical;

use super::super::{Shell, confirm};
use super::transfer::{executable, wait_for};
use super::{Call, Flow};
use crate::cli::failure::{Context as _, Failure, Result};

pub(super) fn run(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let (is_confirmed, words): (Vec<&String>, Vec<&String>) =
        call.words.iter().partition(|word| *word == "--yes");
    let [directory, store, options @ ..] = words.as_slice() else {
        return Err(call.usage());
    };
    let directory = Path::new(directory);
    let (own, others) = members(directory, Path::new(store))?;
    // Scripts for go-dqlite do not know the option.
    if is_confirmed.is_empty() && !shell.is_go_dqlite {
        let path = directory.display();
        let danger = format!("the node of {path} becomes a single-node cluster");
        if !shell.session.options().is_interactive {
            let text = format!("{danger}; --yes behind the command confirms that");
            return Err(Failure::unsafe_without_force(text));
        }
        if !confirm(&danger)? {
            return Err(Failure::unsafe_without_force("nothing was changed"));
        }
    }
    let mut recover = executable()?;
    recover.arg("recover").arg(directory).arg("--apply");
    wait_for(recover.args(options).stdin(Stdio::null()), "recover")?;
    if !others.is_empty() {
        let others: Vec<&str> = others.iter().map(|member| &*member.address).collect();
        eprintln!(
            "Start this node. Then run on the machines of {}: dqlite recover DIR --join {own} \
             --apply",
            others.join(", ")
        );
    }
    shell.print("OK")?;
    Ok(Flow::Continue)
}

/// The address of the directory's node, and the other members that the user wants.
fn members(directory: &Path, store: &Path) -> Result<(String, Vec<NodeInfo>)> {
    let path = directory.join("info.yaml");
    let wrong = |text: String| Failure::usage(text);
    let text = whole_file::read_text(&path, Limit::SETTINGS)
        .context(format_args!("read {}", path.display()))?;
    let own = StoredIdentity::parse(&text)
        .map_err(|reason| wrong(format!("{}: {reason}", path.display())))?;
    if !store.exists() {
        return Err(wrong(format!("{}: no such file", store.display())));
    }
    let mut members = YamlFile::new(store, false).get()?;
    let is_own = |member: &NodeInfo| canonical(&member.address) == canonical(&own.address);
    if !members.iter().any(is_own) {
        let text = format!(
            "{} does not list {}, the node of {}",
            store.display(),
            own.address,
            directory.display()
        );
        return Err(wrong(text));
    }
    members.retain(|member| !is_own(member));
    Ok((own.address, members))
}
