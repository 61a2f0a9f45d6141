//! `dqlite engine info`: the versions of the linked libraries. Python's `engine_info()` runs it.

use std::env;
use std::io::{self, Write as _};

use dqlite_node::LIBDQLITE_VERSION;
use serde_json::json;

use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Context as _, Result};

#[derive(Clone, Copy, Debug, clap::Subcommand)]
pub(crate) enum Engine {
    /// Show the versions of libdqlite and SQLite in this executable.
    Info {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
}

pub(super) fn run(Engine::Info { json }: Engine) -> Result<ExitStatus> {
    let executable = env::current_exe().context("find this executable")?;
    let path = executable.to_string_lossy();
    let sqlite = dqlite_store::sqlite_version();

    let mut out = io::stdout().lock();
    if json {
        let report = json!({ "path": path, "version": LIBDQLITE_VERSION, "sqlite": sqlite });
        writeln!(out, "{report:#}")?;
    } else {
        writeln!(out, "path     {path}")?;
        writeln!(out, "version  {LIBDQLITE_VERSION}")?;
        writeln!(out, "sqlite   {sqlite}")?;
    }
    Ok(ExitStatus::Success)
}
