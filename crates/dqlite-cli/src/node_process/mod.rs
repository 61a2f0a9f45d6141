//! `dqlite node`: runs a node and exchanges messages with the application that started it.
//!
//! ```text
//! main thread:     hello ─► options ─► host (one thread, one runtime) ─► bye
//! dqlite-control:  lines of stdin ─► commands
//! dqlite-events:   events ─► lines of stdout; a slow reader blocks only this thread
//! ```

mod log;
mod parent_watch;

use std::convert::Infallible;
use std::io::{self, BufRead, BufReader, Stdin};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use dqlite_control::network::{TRUSTED_NETWORKS_VARIABLE, add_trusted_networks};
use dqlite_control::options::{Complaint, NodeConfig, check_changes, drop_removed};
use dqlite_control::{
    FromNode, Options, Received, Refusal, TERMINATED, ToNode, VERSION, exit, read as read_message,
    write as write_message,
};
use dqlite_node::command::Command;
use dqlite_node::in_flight::InFlight;
use dqlite_node::{HostError, LIBDQLITE_VERSION, exit_now, host};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::SigSet;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

use self::parent_watch::Parent;

/// The number of events, and of commands, that can wait.
const QUEUE_LENGTH: usize = 1024;
/// The timeout of a stop after SIGTERM: the default of `stop_timeout`.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the process waits for the reader of its last message.
const LAST_MESSAGE_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs a node. The exit status is one of [`dqlite_control::exit`].
pub(crate) fn run() -> ExitCode {
    let started = Instant::now();
    // The process inherits blocked signals from its parent.
    if let Err(errno) = SigSet::empty().thread_set_mask() {
        eprintln!("dqlite: unblock signals: {errno}");
    }
    let Some(parent) = Parent::watch() else {
        return ExitCode::from(0);
    };
    let status = catch_unwind(AssertUnwindSafe(|| serve(&parent, started)));
    // Exits without waiting for the threads of a raft that is stuck.
    exit_now(status.unwrap_or(exit::BUG))
}

fn serve(parent: &Parent, started: Instant) -> i32 {
    // Without it a crash report lists no statements.
    let in_flight = InFlight::new().ok().map(Arc::new);
    let hello = FromNode::Hello {
        v: VERSION,
        pid: std::process::id(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        control: vec![VERSION],
        in_flight: in_flight.as_ref().map(|record| record.descriptor()),
    };
    if write_message(&mut io::stdout(), &hello).is_err() {
        return exit::CLEAN;
    }
    let mut lines = BufReader::new(io::stdin());
    match prepare(&mut lines) {
        Ok(Some(config)) => {
            let process = host::ProcessResources {
                started,
                build: env!("DQLITE_BUILD_ID"),
                in_flight,
            };
            run_host(config, process, lines, parent)
        }
        Ok(None) => exit::CLEAN,
        Err(error) => {
            // If nothing reads the message, the exit status is left.
            let _ = write_message(&mut io::stdout(), &error.message());
            error.exit_status()
        }
    }
}

/// Reads the options and configures the process. Returns `None` if the application ended before it
/// sent options.
fn prepare(lines: &mut impl BufRead) -> Result<Option<NodeConfig>, HostError> {
    let Some(mut options) = read_options(lines)? else {
        return Ok(None);
    };
    let variable = std::env::var(TRUSTED_NETWORKS_VARIABLE).ok();
    add_trusted_networks(&mut options, variable.as_deref());

    // A shared supervisor of version 0.4.0 passes on options that no program names any more.
    let dropped = drop_removed(&mut options);
    let config = NodeConfig::from_options(&options).map_err(HostError::Config)?;
    log::to_stderr(config.log_level);
    for name in dropped {
        tracing::warn!("the option {name} of an earlier version is ignored");
    }

    raise_descriptor_limit();
    Ok(Some(config))
}

/// The event about libdqlite, which is a part of this executable.
fn libraries() -> FromNode {
    FromNode::Engine {
        path: std::env::current_exe()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned(),
        version: LIBDQLITE_VERSION.to_owned(),
        bundle: None,
        missing: Vec::new(),
    }
}

/// Reads the first message, which must contain the options.
fn read_options(lines: &mut impl BufRead) -> Result<Option<Options>, HostError> {
    let error = |option: &str, value: &str, reason: String| {
        HostError::Config(vec![Complaint {
            option: option.to_owned(),
            value: value.to_owned(),
            reason,
        }])
    };
    match read_message(lines) {
        Ok(None) => Ok(None),
        Ok(Some(Received::Message(ToNode::Config {
            v: VERSION,
            options,
            ..
        }))) => Ok(Some(options)),
        Ok(Some(Received::Message(ToNode::Config { v, .. }))) => {
            let reason = format!("this executable speaks version {VERSION} of the control channel");
            Err(error("v", &v.to_string(), reason))
        }
        Ok(Some(Received::Message(_))) => Err(error(
            "config",
            "absent",
            "the first line must be the configuration".to_owned(),
        )),
        Ok(Some(Received::Unreadable(line))) => Err(error("config", "unreadable", line.reason)),
        Err(reason) => Err(error("config", "unreadable", reason.to_string())),
    }
}

/// Each client and peer needs file descriptors.
fn raise_descriptor_limit() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(errno) = raised {
        tracing::warn!("raise the limit of open files: {errno}");
    }
}

/// Runs the host, with one thread that reads commands and one that writes events.
fn run_host(
    config: NodeConfig,
    process: host::ProcessResources,
    lines: BufReader<Stdin>,
    parent: &Parent,
) -> i32 {
    let (events, queued_events) = mpsc::channel(QUEUE_LENGTH);
    let (commands, queued_commands) = mpsc::channel(QUEUE_LENGTH);
    let written = write_events(queued_events);
    read_commands(lines, commands.clone(), events.downgrade());
    let parent_commands = commands.clone();
    parent.when_gone(move || stop_without_parent(&parent_commands));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let ended = match runtime {
        Ok(runtime) => {
            let ended = runtime.block_on(async {
                // The queue is still empty.
                let _ = events.try_send(libraries());
                let host = host::run(config, process, events.clone(), queued_commands);
                tokio::select! {
                    ended = host => ended,
                    never = handle_signals(parent, commands, &events) => match never {},
                }
            });
            // A stuck raft blocks a thread of the runtime forever.
            runtime.shutdown_background();
            ended
        }
        Err(reason) => Err(HostError::Bug(format!("start the runtime: {reason}"))),
    };
    let (last, status) = match ended {
        Ok(bye) if bye.left => (bye.message(), exit::REMOVED),
        Ok(bye) => (bye.message(), exit::CLEAN),
        Err(error) => (error.message(), error.exit_status()),
    };
    // If the reader is too slow or gone, the exit status is left.
    if events.try_send(last).is_ok() {
        drop(events);
        let _ = written.recv_timeout(LAST_MESSAGE_TIMEOUT);
    }
    status
}

/// Starts the thread that writes events to stdout. The returned channel closes when it has ended.
fn write_events(mut events: mpsc::Receiver<FromNode>) -> std::sync::mpsc::Receiver<()> {
    let (done, written) = std::sync::mpsc::channel();
    let writer = thread::Builder::new()
        .name("dqlite-events".to_owned())
        .spawn(move || {
            let mut stdout = io::stdout();
            while let Some(event) = events.blocking_recv() {
                if write_message(&mut stdout, &event).is_err() {
                    break;
                }
            }
            drop(done);
        });
    if let Err(reason) = writer {
        tracing::error!("start the thread that writes events: {reason}");
    }
    written
}

/// Starts the thread that reads commands from stdin. The end of stdin means that the application
/// has ended.
fn read_commands(
    mut lines: BufReader<Stdin>,
    commands: mpsc::Sender<Command>,
    replies: mpsc::WeakSender<FromNode>,
) {
    let reader = thread::Builder::new()
        .name("dqlite-control".to_owned())
        .spawn(move || {
            let started = Instant::now();
            while let Ok(Some(received)) = read_message(&mut lines) {
                match command(received, started) {
                    Ok(command) => {
                        if commands.blocking_send(command).is_err() {
                            return;
                        }
                    }
                    Err(reply) => {
                        let Some(replies) = replies.upgrade() else {
                            return;
                        };
                        if replies.blocking_send(reply).is_err() {
                            return;
                        }
                    }
                }
            }
            stop_without_parent(&commands);
        });
    if let Err(reason) = reader {
        tracing::error!("start the thread that reads commands: {reason}");
    }
}

/// Stops the node because the application has ended.
fn stop_without_parent(commands: &mpsc::Sender<Command>) {
    parent_watch::limit_remaining_time();
    // The node may be stopping already.
    let _ = commands.blocking_send(Command::Orphaned);
}

/// Returns the command for the host, or the reply if the host is not needed for it.
fn command(received: Received<ToNode>, started: Instant) -> Result<Command, FromNode> {
    let refuse =
        |n, code: &str, text: String| Err(FromNode::reply(n, Err(Refusal::new(code, text))));
    let message = match received {
        Received::Message(message) => message,
        Received::Unreadable(line) => {
            return refuse(line.n.unwrap_or_default(), "unknown_request", line.reason);
        }
    };
    match message {
        ToNode::Stop {
            n,
            handover,
            deadline_ms,
        } => Ok(Command::Stop {
            n: Some(n),
            handover,
            deadline: Duration::from_millis(deadline_ms),
        }),
        ToNode::Handover {
            n,
            roles,
            deadline_ms,
        } => Ok(Command::Handover {
            n,
            roles,
            deadline: Duration::from_millis(deadline_ms),
        }),
        ToNode::Status { n } => Ok(Command::Status { n }),
        ToNode::Explain { n } => Ok(Command::Explain { n }),
        ToNode::Ping { n } => {
            let ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
            Err(FromNode::reply(n, Ok(ms.into())))
        }
        ToNode::Leave { n, deadline_ms } => Ok(Command::Leave {
            n,
            deadline: Duration::from_millis(deadline_ms),
        }),
        ToNode::Set { n, options } => {
            set(n, options).or_else(|reason| refuse(n, "bad_option", reason))
        }
        ToNode::ReloadTls { n } => Ok(Command::ReloadTls { n }),
        ToNode::StepBack { n, deadline_ms } => Ok(Command::StepBack {
            n,
            deadline: Duration::from_millis(deadline_ms),
        }),
        ToNode::SettingsWarnings { n, texts } => Ok(Command::SettingsWarnings { n, texts }),
        ToNode::Config { .. } => refuse(
            0,
            "unknown_request",
            "the configuration comes once".to_owned(),
        ),
    }
}

/// Checks new values of options and changes the log level. The host changes the others.
fn set(n: u32, mut changes: Options) -> Result<Command, String> {
    check_changes(&changes)?;
    changes.retain(|_, value| !value.is_null());
    if let Some(level) = changes.get("log_level") {
        log::set_level(serde_json::from_value(level.clone()).map_err(|it| it.to_string())?)?;
    }
    Ok(Command::Set { n, changes })
}

/// Stops the node at SIGTERM, which the kernel also sends when the parent ends. Reads the
/// certificates again at SIGHUP. Ignores SIGINT: a terminal sends it to the application as well,
/// which decides what to do.
async fn handle_signals(
    parent: &Parent,
    commands: mpsc::Sender<Command>,
    events: &mpsc::Sender<FromNode>,
) -> Infallible {
    let listen = |kind| signal(kind).ok();
    let _ignored = listen(SignalKind::interrupt());
    let mut hangup = listen(SignalKind::hangup());
    let mut terminate = listen(SignalKind::terminate());
    loop {
        let is_hangup = tokio::select! {
            () = next(&mut terminate) => false,
            () = next(&mut hangup) => true,
        };
        let command = if is_hangup {
            Command::Hangup
        } else if parent.is_gone() {
            parent_watch::limit_remaining_time();
            Command::Orphaned
        } else {
            // A shared supervisor learns from this that a whole service is being stopped.
            let _ = events.try_send(FromNode::Warn {
                code: TERMINATED.to_owned(),
                text: "the node stops, because it has received SIGTERM".to_owned(),
                fields: Options::new(),
            });
            Command::Stop {
                n: None,
                handover: true,
                deadline: STOP_TIMEOUT,
            }
        };
        // The host may have ended.
        let _ = commands.send(command).await;
    }
}

/// Waits for the next signal; forever without a listener.
async fn next(listener: &mut Option<Signal>) {
    match listener {
        Some(listener) => drop(listener.recv().await),
        None => std::future::pending().await,
    }
}
