//! `dqlite licenses`; and `completions` and `man`, made from the definition of the arguments.

use std::fs;
use std::io::{self, Write as _};
use std::path::PathBuf;

use clap::{Args, Command};
use clap_complete::Shell;

use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Context as _, Result};

/// Print completions for a shell.
#[derive(Args, Debug)]
#[command(after_help = "Example, for bash:\n  \
    dqlite completions bash > ~/.local/share/bash-completion/completions/dqlite")]
pub(crate) struct Completions {
    /// The shell.
    #[arg(value_enum)]
    shell: Shell,
}

/// Print the manual page, or write one for each command.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  dqlite man --dir ~/.local/share/man/man1")]
pub(crate) struct Man {
    /// Write the pages of all commands to this directory.
    #[arg(long, value_name = "DIRECTORY")]
    dir: Option<PathBuf>,
}

impl Completions {
    pub(crate) fn run(&self, mut command: Command) -> Result<ExitStatus> {
        let mut text = Vec::new();
        clap_complete::generate(self.shell, &mut command, "dqlite", &mut text);
        io::stdout().write_all(&text)?;
        Ok(ExitStatus::Success)
    }
}

impl Man {
    pub(crate) fn run(&self, command: Command) -> Result<ExitStatus> {
        if let Some(directory) = &self.dir {
            let written = fs::create_dir_all(directory)
                .and_then(|()| clap_mangen::generate_to(command, directory));
            written.context(format_args!(
                "write manual pages to {}",
                directory.display()
            ))?;
            return Ok(ExitStatus::Success);
        }
        let mut text = Vec::new();
        clap_mangen::Man::new(command).render(&mut text)?;
        io::stdout().write_all(&text)?;
        Ok(ExitStatus::Success)
    }
}

pub(crate) fn licenses() -> Result<ExitStatus> {
    io::stdout().write_all(include_bytes!(concat!(env!("OUT_DIR"), "/licenses.txt")))?;
    Ok(ExitStatus::Success)
}
