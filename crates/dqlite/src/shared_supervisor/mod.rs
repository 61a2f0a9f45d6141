//! The process that supervises a `shared` node, so that the node outlives each single worker.
//!
//! ```text
//!  worker ─┐
//!  worker ─┼─ workers.sock ─► this process: an ordinary Node ─ pipes ─► dqlite node
//!  worker ─┘
//! ```
//!
//! A lock on the data directory itself admits one such process. Threads read the sockets and the
//! node's events, and the main thread acts on all of these inputs in order.

mod machine;
mod node_run;
mod workers;

use std::fs::{self, TryLockError};
use std::io::{self, BufReader};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use dqlite_control::{Options, Received, Stage, exit, read, write};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::{close, geteuid, setsid};

use self::machine::Machine;
use crate::node_state::{Event, NodeFailure, RunResult};
use crate::supervisor::sharing::{Join, ToWorker, WRITE_TIMEOUT, open_directory, socket_path};
use crate::supervisor::turn::Turn;

/// The number of inputs that can wait.
const MAX_INPUTS: usize = 4096;
/// The time in which the first worker must connect.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two checks for a signal, an unused node or an ended node.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Workers are numbered in the order of their connections.
enum Input {
    Joined(u64, UnixStream, Box<Join>),
    Request(u64, Options),
    Left(u64),
    Event(Event),
    /// The cluster can spare the node, or the reason why not.
    Turn(Result<Box<Turn>, String>),
    Ended(RunResult),
}

/// Supervises the node of this directory until no worker needs the node. Returns the exit status.
/// This must be the first call in its process, because it closes all inherited descriptors.
pub fn supervise_shared(data_dir: &Path) -> io::Result<i32> {
    let signals = detach()?;
    let directory = open_directory(data_dir)?;
    match directory.try_lock() {
        Err(TryLockError::WouldBlock) => return Ok(exit::LOCKED),
        locked => locked?,
    }

    let socket = socket_path(&directory);
    // A killed supervisor has left its socket behind.
    let _absent = fs::remove_file(&socket);
    let listener = UnixListener::bind(&socket)?;
    let (sender, inputs) = sync_channel(MAX_INPUTS);
    let of_workers = sender.clone();
    thread::spawn(move || accept(&listener, &of_workers));

    if let Ok(Input::Joined(id, stream, join)) = inputs.recv_timeout(JOIN_TIMEOUT) {
        // The path may lead through the folder of a release that is deleted later.
        let mut machine = Machine::start(&fs::canonicalize(data_dir)?, &join, sender);
        machine.handle(Input::Joined(id, stream, join));

        while !machine.has_ended() {
            let input = inputs.recv_timeout(CHECK_INTERVAL);
            // The signal comes first, so that no node is started in a service that stops.
            if matches!(signals.read_signal(), Ok(Some(_))) {
                machine.terminate();
            }
            if let Ok(input) = input {
                machine.handle(input);
            }
            machine.advance(&socket);
        }
    }

    // The directory may have been deleted.
    let _absent = fs::remove_file(&socket);
    Ok(exit::CLEAN)
}

/// Separates this process from the worker that has started it. Returns the signals that stop it.
fn detach() -> io::Result<SignalFd> {
    // An inherited listener would keep the port of the application server in use.
    let names = fs::read_dir("/proc/self/fd")?.flatten();
    let fds: Vec<i32> = names
        .filter_map(|it| it.file_name().to_str()?.parse().ok())
        .collect();
    for fd in fds.into_iter().filter(|fd| *fd > 2) {
        // The descriptor of the listing is closed already.
        let _closed = close(fd);
    }
    // Signals to the worker's process group must not reach this process.
    setsid()?;
    let stopping = Signal::SIGTERM | Signal::SIGINT;
    SigSet::thread_set_mask(&(stopping | Signal::SIGHUP))?;
    Ok(SignalFd::with_flags(
        &stopping,
        SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC,
    )?)
}

fn accept(listener: &UnixListener, inputs: &SyncSender<Input>) {
    let owner = geteuid().as_raw();
    for (id, stream) in (0..).zip(listener.incoming()) {
        let Ok(stream) = stream else {
            thread::sleep(CHECK_INTERVAL);
            continue;
        };
        let peer = getsockopt(&stream, sockopt::PeerCredentials);
        if peer.is_ok_and(|peer| [owner, 0].contains(&peer.uid())) {
            let inputs = inputs.clone();
            // Without its thread the connection is closed, and the worker tries again.
            let _started = thread::Builder::new().spawn(move || read_worker(id, &stream, &inputs));
        } else {
            let text =
                format!("the shared node belongs to user {owner}: run all workers as one user");
            refuse(&stream, NodeFailure::new(Stage::Config, text));
        }
    }
}

fn read_worker(id: u64, stream: &UnixStream, inputs: &SyncSender<Input>) -> Option<()> {
    stream.set_write_timeout(Some(WRITE_TIMEOUT)).ok()?;
    let mut lines = BufReader::new(stream);
    let Received::Message(join) = read(&mut lines).ok()?? else {
        return None;
    };
    inputs
        .send(Input::Joined(id, stream.try_clone().ok()?, join))
        .ok()?;
    while let Ok(Some(Received::Message(request))) = read(&mut lines) {
        inputs.send(Input::Request(id, request)).ok()?;
    }
    inputs.send(Input::Left(id)).ok()
}

fn refuse(mut stream: &UnixStream, failure: NodeFailure) {
    let _gone = write(&mut stream, &ToWorker::Ended(RunResult::Failed(failure)));
    workers::disconnect(stream);
}
