//! `dqlite serve`.

use std::io::{self, Write as _};
use std::path::PathBuf;

use clap::ValueEnum;

use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::Result;
use crate::service::option_flags::OptionFlags;
use crate::service::unit::Unit;
use crate::service::{self, OptionSources};

/// Run a node as a service, without an application.
///
/// Options come from flags, from variables such as `DQLITE_NODE_DATA_DIR`, and from the file, in
/// this order. Secrets have no flag, because other users can see a command line. The option
/// `start_timeout` defaults to one hour here, and is ten times as long while the node loads its
/// data.
///
/// SIGTERM stops the node after it has transferred leadership. SIGHUP reloads the configuration
/// file and the certificates. A reload during the start takes effect after it, and reloaded options
/// survive a crash of the node. But SIGHUP ends a process that has no signal handler yet, as while
/// Python starts the package's command.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  dqlite serve --address 127.0.0.1:9001 --data-dir data/n1
  dqlite serve /etc/dqlite/node.toml
  dqlite serve /etc/dqlite/node.toml --print-unit > /etc/systemd/system/dqlite.service")]
pub(crate) struct Serve {
    /// A TOML file with node options, such as `address = "10.0.0.1:9001"`.
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// The format of the log on standard error.
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    log_format: LogFormat,
    /// Print a systemd unit that runs this command with its variables, and do nothing else.
    #[arg(long)]
    print_unit: bool,
    #[command(flatten)]
    flags: OptionFlags,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Time, level and message.
    Text,
    /// One JSON object a line.
    Json,
}

/// Runs the command.
pub(crate) fn run(serve: &Serve) -> Result<ExitStatus> {
    let sources = OptionSources {
        file: serve.file.as_deref(),
        flags: &serve.flags,
    };
    if !serve.print_unit {
        return service::run(&sources, serve.log_format == LogFormat::Json);
    }
    let (_, options) = sources.configure()?;
    let unit = Unit::new(&sources, &options)?;
    for warning in &unit.warnings {
        writeln!(io::stderr(), "warning: {warning}")?;
    }
    write!(io::stdout(), "{}", unit.text)?;
    Ok(ExitStatus::Success)
}
