//! `dqlite engine info`: the versions of the linked libraries.

use std::env;
use std::io::{self, Write as _};
use std::path::PathBuf;

use dqlite_node::LIBDQLITE_VERSION;
use serde_json::json;

use crate::cli::failure::{Context as _, Result};

/// Options of `dqlite engine info`.
#[derive(Debug, clap::Args)]
pub(crate) struct Info {
    /// Has no effect.
    #[arg(long, value_name = "PATH", hide = true)]
    engine: Option<PathBuf>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Runs the command.
pub(crate) fn run(options: &Info) -> Result<()> {
    let executable = env::current_exe().context("find this executable")?;
    let path = executable.to_string_lossy();
    let sqlite = dqlite_store::sqlite_version();
    let mut out = io::stdout().lock();
    if options.json {
        let report = json!({
            "path": path,
            "place": "linked",
            "version": LIBDQLITE_VERSION,
            "version_text": LIBDQLITE_VERSION,
            "sqlite": sqlite,
            // Programs that were written for an engine loaded at run time read these.
            "missing": [],
            "hooks": [],
            "bundle": null,
            "tried": [],
        });
        writeln!(out, "{report:#}")?;
    } else {
        let lines = [
            ("path", &*path),
            ("place", "linked"),
            ("version", LIBDQLITE_VERSION),
            ("sqlite", sqlite),
        ];
        for (name, value) in lines {
            writeln!(out, "{name:13}{value}")?;
        }
    }
    Ok(())
}
