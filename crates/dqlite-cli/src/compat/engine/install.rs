//! `dqlite engine install`: nothing needs installing, but scripts still call it.

use std::fs;
use std::path::{Path, PathBuf};

use dqlite_node::{LIBDQLITE_HEADER, LIBDQLITE_VERSION};

use crate::cli::failure::{Context as _, Failure, Result};

/// Options of `dqlite engine install`.
#[derive(Debug, clap::Args)]
pub(crate) struct Install {
    /// Is created and stays empty, for scripts that copy it.
    #[arg(value_name = "DIR", hide = true)]
    directory: Option<PathBuf>,
    /// Has no effect.
    #[arg(long, value_parser = ["auto", "sid", "trixie"], hide = true)]
    suite: Option<String>,
    /// Has no effect.
    #[arg(long, value_name = "BUNDLE", hide = true)]
    from: Option<PathBuf>,
    /// Write libdqlite's C header, dqlite.h, into this directory.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["directory", "from"])]
    header: Option<PathBuf>,
}

/// Runs the command.
pub(super) fn run(options: &Install) -> Result<()> {
    if let Some(directory) = &options.header {
        return write_header(directory);
    }
    if let Some(directory) = &options.directory {
        create(directory)?;
    }
    eprintln!(
        "dqlite: nothing is needed: libdqlite {LIBDQLITE_VERSION} is part of this executable"
    );
    Ok(())
}

fn write_header(directory: &Path) -> Result<()> {
    if LIBDQLITE_HEADER.is_empty() {
        return Err(Failure::failed(
            "this executable was built from a libdqlite.a without its header; Debian's package \
             libdqlite-dev has dqlite.h",
        ));
    }

    create(directory)?;
    let file = directory.join("dqlite.h");
    fs::write(&file, LIBDQLITE_HEADER).context(format_args!("write {}", file.display()))
}

fn create(directory: &Path) -> Result<()> {
    fs::create_dir_all(directory).context(format_args!("create {}", directory.display()))
}
