//! Runs a node as a service, without an application.
//!
//! The process supervises the node as an application would, so a crashed node starts again.

mod config_file;
mod log;
pub(crate) mod option_flags;
mod signals;
pub(crate) mod unit;
mod unit_environment;
mod variables;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::env;
use std::path::Path;
use std::time::Duration;

use dqlite::{Node, NodeError};
use dqlite_control::Options;
use dqlite_control::State;
use dqlite_control::options::{SupervisorOptions, find, is_given};
use sd_notify::NotifyState;

use self::config_file::ConfigFile;
use self::option_flags::OptionFlags;
use self::signals::{Asked, Signals};
use self::variables::Variables;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Context as _, Failure, Result};

/// The target of the lines that this module logs.
const LOG_TARGET: &str = module_path!();
/// Stand in for missing options while the others are checked: one of these may be misspelt.
const ADDRESS: &str = "localhost:9001";
const DIRECTORY: &str = "data";
/// How often systemd hears from the service.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The default of `start_timeout`. Nobody waits for a service, and a new start loads no faster.
const START_TIMEOUT: Duration = Duration::from_hours(1);
const START_EXTENSION_MICROS: u32 = 30_000_000;
/// After `stop_timeout`, the supervisor needs time to kill the node and to end.
const STOP_MARGIN: Duration = Duration::from_secs(20);
const RELOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// Where the options of a service come from, beside the environment.
pub(crate) struct OptionSources<'a> {
    pub(crate) file: Option<&'a Path>,
    pub(crate) flags: &'a OptionFlags,
}

/// Runs the node until a signal stops it.
pub(crate) fn run(sources: &OptionSources<'_>, logs_json: bool) -> Result<ExitStatus> {
    let (node, options) = sources.configure()?;
    log::to_stderr(logs_json);
    for name in Variables::read(env::vars_os()).unknown {
        tracing::warn!("{}", variables::ignored(&name));
    }
    let service = Service {
        sources,
        node,
        reloaded: BTreeSet::new(),
        options,
    };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(service.run())
}

impl OptionSources<'_> {
    /// Reads and checks the options.
    pub(crate) fn configure(&self) -> Result<(Node, Options)> {
        let mut file = match self.file {
            Some(path) => ConfigFile::read(path)?,
            None => ConfigFile::default(),
        };
        let mut options = file.options.clone();
        let variables = Variables::read(env::vars_os()).options;
        for (name, value) in variables.into_iter().chain(self.flags.options.clone()) {
            file.forget_line(&name);
            options.insert(name, value);
        }
        let text = |name: &str| options.get(name).and_then(|value| value.as_str());
        let (address, directory) = (text("address"), text("data_dir"));
        let builder = Node::builder(address.unwrap_or(ADDRESS), directory.unwrap_or(DIRECTORY))
            .executable(crate::system::own_executable().context("find this executable")?)
            .start_timeout(START_TIMEOUT)
            .options(options.clone())
            .app("dqlite serve", env!("CARGO_PKG_VERSION"));
        let node = match builder.build() {
            Ok(node) => node,
            Err(NodeError::Config(wrong)) => {
                return Err(Failure::usage(file.explain(&wrong)));
            }
            Err(other) => return Err(other.into()),
        };
        let mut required = ["address", "data_dir"].into_iter();
        if let Some(name) = required.find(|name| !is_given(&options, name)) {
            let (flag, variable) = (name.replace('_', "-"), variables::name(name));
            let text = format!(
                "{name} is required: name it in a configuration file, set {variable}, or use \
                 --{flag}"
            );
            return Err(Failure::usage(text));
        }
        Ok((node, options))
    }
}

struct Service<'s> {
    sources: &'s OptionSources<'s>,
    node: Node,
    /// The options of the start.
    options: Options,
    /// The options that a reload has set. One that has left the file returns to its default.
    reloaded: BTreeSet<String>,
}

impl Service<'_> {
    async fn run(mut self) -> Result<ExitStatus> {
        let mut signals = Signals::listen().context("listen to signals")?;
        let started = tokio::select! {
            started = self.node.start_async() => Some(started),
            () = signals.stop() => None,
            never = report_start(&self.node) => match never {},
        };
        if let Some(started) = started {
            started?;
            notify(&[NotifyState::Ready]);
            self.watch(&mut signals).await?;
        }

        // The file may have got a longer `stop_timeout` since the unit was printed.
        let micros = time_to_stop(&self.options).as_micros();
        let more_time = NotifyState::ExtendTimeoutUsec(micros.try_into().unwrap_or(u32::MAX));
        notify(&[NotifyState::Stopping, more_time]);
        let stopped = self.node.stop_async().await?;
        tracing::debug!("stopped: {stopped:?}");
        Ok(ExitStatus::Success)
    }

    /// Returns when the service shall stop, or with an error when the node has ended for good.
    async fn watch(&mut self, signals: &mut Signals) -> Result<()> {
        loop {
            let asked = tokio::time::timeout(REPORT_INTERVAL, signals.next()).await;
            match asked {
                Ok(Asked::Stop) => return Ok(()),
                Ok(Asked::Reload) => self.reload().await,
                Err(_) => {}
            }
            let state = self.node.state();
            if matches!(state, State::Failed | State::Removed | State::Stopped) {
                return Err(Failure::failed(format!(
                    "the node has ended: {}: {}",
                    state.name(),
                    self.node.why()
                )));
            }
            notify(&[
                NotifyState::Status(&status(&self.node)),
                NotifyState::Watchdog,
            ]);
        }
    }

    /// Reads the certificates and the file again. Everything stays as it is after an error.
    async fn reload(&mut self) {
        if self.node.url().starts_with("dqlites:")
            && let Err(reason) = self.node.reload_tls_async(RELOAD_TIMEOUT).await
        {
            tracing::error!("reload: {reason}");
        }
        let options = match self.sources.configure() {
            Ok((_, options)) => options,
            Err(reason) => return tracing::error!("reload: {reason}"),
        };

        let mut changes = Options::new();
        let names = options.keys().chain(self.options.keys());
        for name in names.chain(&self.reloaded).collect::<BTreeSet<_>>() {
            if let Some(option) = find(name).filter(|option| option.changes_at_runtime) {
                let value = options.get(name).cloned();
                changes.insert(name.clone(), value.unwrap_or_else(|| option.default()));
            } else if options.get(name) != self.options.get(name) {
                tracing::warn!("reload: the new value of {name} needs a restart");
            }
        }
        self.reloaded.extend(changes.keys().cloned());
        if changes.is_empty() {
            return tracing::info!("reloaded");
        }

        // Keeping comes first, or the supervisor would send the values of the last reload again.
        // The request only tells whether the node has the new ones by now.
        self.node.keep_options(changes.clone());
        match self.node.set_options_async(changes, RELOAD_TIMEOUT).await {
            Ok(()) => tracing::info!("reloaded"),
            Err(reason) => {
                tracing::warn!("reload: the options apply when the node runs again: {reason}");
            }
        }
    }
}

/// How long systemd must wait for a stop. The options are checked.
fn time_to_stop(options: &Options) -> Duration {
    let seconds = SupervisorOptions::read_checked(options).stop_timeout;
    Duration::from_secs_f64(seconds.ceil()) + STOP_MARGIN
}

/// Asks for more time until the node has started, for units that have a `TimeoutStartSec`.
async fn report_start(node: &Node) -> Infallible {
    loop {
        let more_time = NotifyState::ExtendTimeoutUsec(START_EXTENSION_MICROS);
        notify(&[more_time, NotifyState::Status(&status(node))]);
        tokio::time::sleep(REPORT_INTERVAL).await;
    }
}

/// The line that `systemctl status` shows.
fn status(node: &Node) -> String {
    let (state, why) = (node.state().name(), node.why().replace('\n', " "));
    match node.leader() {
        Some(leader) => format!("{state}, leader {}", leader.address),
        None if why.is_empty() => format!("{state}, no leader"),
        None => format!("{state}, no leader: {why}"),
    }
}

/// Tells systemd. Without systemd this does nothing.
fn notify(state: &[NotifyState<'_>]) {
    if let Err(reason) = sd_notify::notify(state) {
        tracing::debug!("notify systemd: {reason}");
    }
}
