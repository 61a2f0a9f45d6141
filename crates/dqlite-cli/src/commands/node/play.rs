//! `dqlite play`: a cluster to try things out.

use std::env;
use std::io::{IsTerminal as _, Write as _, stdin, stdout};
use std::process::{Command, Stdio};
use std::time::Duration;

use dqlite::Node;
use dqlite::testing::free_address;
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Context as _, Result};
use crate::file::partial::PartialDirectory;

const NODES: usize = 3;
const DATABASE: &str = "play";
const START_TIMEOUT: Duration = Duration::from_mins(1);

/// Start three nodes on this machine, with a shell and the web console.
///
/// The data is temporary: it is removed at the end of the shell.
#[derive(Clone, Copy, Debug, clap::Args)]
#[command(after_help = "\
Examples:
  dqlite play
  echo 'SELECT sqlite_version();' | dqlite play")]
pub(crate) struct Play {
    /// Do not open a browser.
    #[arg(long)]
    no_browser: bool,
}

/// Runs the command.
pub(crate) fn run(play: Play) -> Result<ExitStatus> {
    let directory = PartialDirectory::temporary().context("create a temporary directory")?;
    let addresses: Result<Vec<_>, _> = (0..2 * NODES).map(|_| free_address()).collect();
    let addresses = addresses.context("find free ports")?;
    let (cluster, admins) = addresses.split_at(NODES);
    let node = |(index, address): (usize, &String)| {
        Node::builder(address, directory.path().join(format!("n{}", index + 1)))
            .executable(crate::system::own_executable()?)
            .cluster(cluster)
            .admin_address(&admins[index])
            .start()
            .context("start a node")
    };
    let nodes: Vec<Node> = cluster
        .iter()
        .enumerate()
        .map(node)
        .collect::<Result<_>>()?;
    nodes[0].wait_fault_tolerant(1, START_TIMEOUT)?;

    let console = format!("http://{}/", admins[0]);
    let is_interactive = stdin().is_terminal();
    if is_interactive {
        introduce(&console, &cluster.join(","))?;
        if !play.no_browser {
            open(&console);
        }
    }
    let shell = shell(&cluster.join(","));
    for node in &nodes {
        node.stop()?;
    }
    shell
}

fn introduce(console: &str, cluster: &str) -> Result<()> {
    let text = format!(
        "Three nodes run on this machine. They stop with this shell, and their data is removed.\n\
         \n  page     {console}\n  database dqlite://{cluster}/{DATABASE}\n\n"
    );
    Ok(stdout().write_all(text.as_bytes())?)
}

/// Opens a browser if there is a desktop.
fn open(url: &str) {
    let has_desktop = ["DISPLAY", "WAYLAND_DISPLAY"]
        .iter()
        .any(|name| env::var_os(name).is_some());
    if has_desktop {
        let mut browser = Command::new("xdg-open");
        let browser = browser.arg(url).stdout(Stdio::null()).stderr(Stdio::null());
        // The URL is on the screen.
        let _ = browser.spawn();
    }
}

/// Runs the shell until its end. Ctrl-C belongs to the shell.
fn shell(cluster: &str) -> Result<ExitStatus> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let _guard = runtime.enter();
    let _interrupt = signal(SignalKind::interrupt())?;
    let mut shell = Command::new(crate::system::own_executable()?);
    let ended = shell.args(["shell", cluster, DATABASE]).status()?;
    Ok(if ended.success() {
        ExitStatus::Success
    } else {
        ExitStatus::Failed
    })
}
