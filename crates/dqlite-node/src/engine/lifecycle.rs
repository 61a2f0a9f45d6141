//! One node of the engine as a typestate, so that calls in the wrong order do not compile.
//!
//! ```text
//! create ─► Created ─bind─► Bound ─start─► Running ─stop─► gone
//!    └───────error──────────┴────error───────┴───────────► gone
//! ```
//!
//! libdqlite 1.18.7 aborts or hangs if it is started without a bound address, destroyed without a
//! stop, or stopped twice at the same time. Starting a stopped node crashes it.

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::fmt;
use std::io;
use std::os::fd::IntoRawFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::ptr;

use libdqlite_sys::{Library, MemberInfo, SNAPSHOT_TRAILING_DYNAMIC, Symbols, Version};

use crate::engine::checkpoint_threshold;
use crate::engine::hooks::{expect_snapshot, set_started, snapshot_restored};
use crate::engine::local_reads;
use crate::engine::node_handle::{EngineError, NodeHandle};
use crate::engine::peer_dialer::Dialer;
use crate::engine::raft_memory;
use crate::engine::snapshot_compression;
use crate::engine::snapshot_settings::{SnapshotNumbers, SnapshotSettings};
use crate::storage::snapshot_file::newest_content_bytes;

/// The engine silently cuts longer paths.
const MAX_DATA_DIR_BYTES: usize = 894;
/// An engine without this queue accepts the default too; the start warns about old engines.
const BUSY_TIMEOUT_DEFAULT_MS: u32 = 5000;

/// The options of a node before its start.
#[derive(Clone, Debug)]
pub struct EngineConfig {
    /// The ids 1 and `0x2dc171858c3155be` create a new cluster in an empty directory.
    pub id: u64,
    /// Recorded in the log and passed to the peers' dialers. Compared as text.
    pub address: String,
    /// Must exist.
    pub data_dir: PathBuf,
    /// One-way latency. The election timeout is 15 to 30 times as long.
    pub network_latency_ms: u32,
    /// How long a writer waits in the queue of its database; 0 disables the queue.
    pub busy_timeout_ms: u32,
    /// Log entries between two snapshots.
    pub snapshot_threshold: u32,
    /// Log entries kept behind a snapshot.
    pub snapshot_trailing: u32,
    /// Keeps no more of the log than the size of the snapshot.
    pub snapshot_trailing_dynamic: bool,
    /// `None` uses the engine's default.
    pub snapshot_compression: Option<bool>,
    /// Whether damaged segments are put aside at start; `None` uses the engine's default (on).
    pub auto_recovery: Option<bool>,
    /// Size of writes to the log; probed if `None`.
    pub block_size_bytes: Option<u32>,
    /// Reported on request.
    pub failure_domain: u64,
}

impl EngineConfig {
    /// A configuration with the defaults of a node.
    pub fn new(id: u64, address: impl Into<String>, data_dir: impl Into<PathBuf>) -> Self {
        Self {
            id,
            address: address.into(),
            data_dir: data_dir.into(),
            network_latency_ms: 20,
            busy_timeout_ms: BUSY_TIMEOUT_DEFAULT_MS,
            snapshot_threshold: 1024,
            snapshot_trailing: 8192,
            snapshot_trailing_dynamic: false,
            snapshot_compression: None,
            auto_recovery: None,
            block_size_bytes: None,
            failure_domain: 0,
        }
    }
}

/// State: created and configured, not bound.
#[derive(Debug)]
pub struct Created {
    snapshot_bytes: u64,
}

/// State: listening, not started.
#[derive(Debug)]
pub struct Bound {
    name: String,
    /// The content of the snapshot that the engine restores at start.
    snapshot_bytes: u64,
}

/// State: serving. Dropping a running engine does not stop it, because the process is about to end.
#[derive(Debug)]
pub struct Running {
    name: String,
}

/// One node of the engine, in state `S`.
pub struct Engine<S> {
    raw: NodeHandle,
    state: S,
}

impl<S: fmt::Debug> fmt::Debug for Engine<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Engine")
            .field("state", &self.state)
            .finish_non_exhaustive()
    }
}

impl Engine<Created> {
    /// Creates a node in an existing directory and configures it; `dialer` connects it to its
    /// peers.
    ///
    /// An option that this engine does not support is an error that names the option.
    pub fn create(
        library: &'static Library,
        config: &EngineConfig,
        dialer: Dialer,
    ) -> Result<Self, EngineError> {
        let data_dir = config.data_dir.as_os_str().as_encoded_bytes();
        if data_dir.len() > MAX_DATA_DIR_BYTES {
            let reason = format!("{} bytes, {MAX_DATA_DIR_BYTES} at most", data_dir.len());
            return Err(EngineError::usage("data_dir", reason));
        }
        let address = text("address", config.address.as_bytes())?;
        let data_dir = text("data_dir", data_dir)?;
        let mut node = ptr::null_mut();
        // SAFETY: the call copies both strings and writes `node`.
        let code = unsafe {
            (library.symbols().dqlite_node_create)(
                config.id,
                address.as_ptr(),
                data_dir.as_ptr(),
                &raw mut node,
            )
        };
        let mut raw = NodeHandle::new(library, node, dialer);
        raw.check("create", code)?;
        let set = |numbers: SnapshotNumbers| {
            let set = library.symbols().dqlite_node_set_snapshot_params;
            // SAFETY: created and not started.
            unsafe { set(node, numbers.threshold, numbers.trailing) }
        };
        // SAFETY: as above. The handle closes the settings before it destroys the node.
        raw.snapshots = unsafe { SnapshotSettings::find(library, node, set) };
        let set = |latency| {
            let set = library.symbols().dqlite_node_set_network_latency_ms;
            // SAFETY: as above.
            unsafe { set(node, latency) }
        };
        // SAFETY: as above. The handle closes it before it destroys the node.
        unsafe { raft_memory::find(library, node, set) };
        // SAFETY: as above.
        unsafe { checkpoint_threshold::find(library, node) };
        let engine = Self {
            raw,
            // If the directory cannot be read, the engine itself reports that.
            state: Created {
                snapshot_bytes: newest_content_bytes(&config.data_dir).unwrap_or(0),
            },
        };
        engine.set_up(config)?;
        Ok(engine)
    }

    fn set_up(&self, config: &EngineConfig) -> Result<(), EngineError> {
        let raw = &self.raw;
        let (c, node) = (raw.library().symbols(), raw.node());
        // SAFETY: the node is created and not started. The dialer lives as long as the node.
        unsafe {
            raw.check(
                "connect",
                (c.dqlite_node_set_connect_func)(node, connect, raw.dialer().cast()),
            )?;
            raw.check(
                "network_latency_ms",
                (c.dqlite_node_set_network_latency_ms)(node, config.network_latency_ms),
            )?;
            raw.check(
                "failure_domain",
                (c.dqlite_node_set_failure_domain)(node, config.failure_domain),
            )?;
            if let Some(on) = config.auto_recovery {
                raw.check("auto_recovery", (c.dqlite_node_set_auto_recovery)(node, on))?;
            }
            if let Some(bytes) = config.block_size_bytes {
                let code = (c.dqlite_node_set_block_size)(node, bytes as usize);
                raw.check("block_size_bytes", code)?;
            }
            if let Some(on) = compression(config) {
                let code = (c.dqlite_node_set_snapshot_compression)(node, on);
                raw.check("snapshot_compression", code)?;
            }
        }
        self.set_busy_timeout(c, config.busy_timeout_ms)?;
        self.set_snapshots(c, config)
    }

    fn set_busy_timeout(&self, c: &Symbols, timeout_ms: u32) -> Result<(), EngineError> {
        let Some(set) = c.dqlite_node_set_busy_timeout else {
            return match timeout_ms {
                0 | BUSY_TIMEOUT_DEFAULT_MS => Ok(()),
                _ => Err(self.lacks("busy_timeout_ms")),
            };
        };
        // SAFETY: created and not started.
        self.raw.check("busy_timeout_ms", unsafe {
            set(self.raw.node(), timeout_ms)
        })
    }

    fn set_snapshots(&self, c: &Symbols, config: &EngineConfig) -> Result<(), EngineError> {
        let (threshold, trailing) = (config.snapshot_threshold, config.snapshot_trailing);
        let node = self.raw.node();
        // SAFETY: created and not started.
        let code = unsafe {
            if config.snapshot_trailing_dynamic {
                let set = c
                    .dqlite_node_set_snapshot_params_v2
                    .ok_or_else(|| self.lacks("snapshot_trailing_strategy=dynamic"))?;
                set(node, threshold, trailing, SNAPSHOT_TRAILING_DYNAMIC)
            } else {
                (c.dqlite_node_set_snapshot_params)(node, threshold, trailing)
            }
        };
        self.raw
            .check("snapshot_threshold, snapshot_trailing", code)
    }

    fn lacks(&self, option: &'static str) -> EngineError {
        let library = self.raw.library();
        let (found, path) = (library.version(), library.path().display());
        let reason = format!(
            "needs engine >= {}, found {found} at {path}",
            Version::FLOOR
        );
        EngineError::usage(option, reason)
    }

    /// Makes this node the only member in its log, with the address of `config`. To start the node,
    /// create it again. After an error the process must end, because the engine keeps the lock of
    /// the directory.
    pub fn recover_alone(self, config: &EngineConfig) -> Result<(), EngineError> {
        let address = text("address", config.address.as_bytes())?;
        let mut member = MemberInfo {
            size: size_of::<MemberInfo>() as u64,
            id: config.id,
            address: address.as_ptr().expose_provenance() as u64,
            role: 0,
        };
        let symbols = self.raw.library().symbols();
        let recover = symbols
            .dqlite_node_recover_ext
            .ok_or_else(|| self.lacks("address"))?;
        // SAFETY: the node is created and not started. The call copies the address and reads one
        // member.
        let code = unsafe { recover(self.raw.node(), &raw mut member, 1) };
        self.raw.check("recover", code)
    }

    /// Binds the private listener: an abstract Unix socket that accepts this process only.
    pub fn bind(self) -> Result<Engine<Bound>, EngineError> {
        let raw = &self.raw;
        // SAFETY: created, not bound, not started. The returned text belongs to the node and is
        // copied.
        let name = unsafe {
            let c = raw.library().symbols();
            raw.check(
                "bind",
                (c.dqlite_node_set_bind_address)(raw.node(), c"@".as_ptr()),
            )?;
            let address = (c.dqlite_node_get_bind_address)(raw.node());
            if address.is_null() {
                return Err(EngineError::usage(
                    "bind",
                    "the engine does not say where it listens",
                ));
            }
            CStr::from_ptr(address).to_string_lossy().into_owned()
        };
        let Some(name) = name.strip_prefix('@').map(str::to_owned) else {
            return Err(EngineError::usage(
                "bind",
                format!("the engine listens on {name}"),
            ));
        };
        Ok(Engine {
            raw: self.raw,
            state: Bound {
                name,
                snapshot_bytes: self.state.snapshot_bytes,
            },
        })
    }
}

impl Engine<Bound> {
    /// Name of the engine's abstract Unix socket, without the leading `@` or NUL.
    pub fn abstract_name(&self) -> &str {
        &self.state.name
    }

    /// Starts the engine's threads and returns when it serves. A large log takes time to load.
    pub fn start(mut self) -> Result<Engine<Running>, EngineError> {
        let raw = &self.raw;
        set_started(false);
        expect_snapshot(self.state.snapshot_bytes);
        // SAFETY: created, bound and not started. This call consumes the state.
        let code = unsafe { (raw.library().symbols().dqlite_node_start)(raw.node()) };
        set_started(true);
        let freed = snapshot_restored();
        tracing::debug!("freed {} MiB of the snapshot during the start", freed >> 20);
        raw.check("start", code)?;
        self.raw.is_running = true;
        Ok(Engine {
            raw: self.raw,
            state: Running {
                name: self.state.name,
            },
        })
    }
}

impl Engine<Running> {
    /// Name of the engine's abstract Unix socket, without the leading `@` or NUL.
    pub fn abstract_name(&self) -> &str {
        &self.state.name
    }

    /// Changes when the engine takes snapshots.
    pub(crate) fn snapshot_settings(&self) -> SnapshotSettings {
        self.raw.snapshots.clone()
    }

    /// Stops the node and frees it. This can take any time: a caller with a deadline uses a
    /// separate thread and exits the process when the deadline passes. The raft log makes that
    /// safe.
    pub fn stop(mut self) -> Result<(), EngineError> {
        let raw = &self.raw;
        // The engine frees its databases.
        local_reads::close();
        raft_memory::close();
        // SAFETY: running. This call consumes the state, so it is the only stop.
        let code = unsafe { (raw.library().symbols().dqlite_node_stop)(raw.node()) };
        raw.check("stop", code)?;
        self.raw.is_running = false;
        Ok(())
    }
}

/// The configured compression, unless existing snapshots use the other format. If the directory
/// cannot be read, the engine itself reports that.
fn compression(config: &EngineConfig) -> Option<bool> {
    let newest = snapshot_compression::look(&config.data_dir).ok().flatten();
    let choice = snapshot_compression::choose(config.snapshot_compression, newest.as_deref());
    if choice.overrides {
        tracing::warn!(
            compression = choice.compression,
            "snapshot_compression is as in the snapshots that are there, which the engine could \
             not read otherwise"
        );
    }
    choice.compression
}

fn text(option: &'static str, bytes: &[u8]) -> Result<CString, EngineError> {
    CString::new(bytes).map_err(|_| EngineError::usage(option, "contains a NUL byte"))
}

/// The engine's connect function. It runs on the engine's worker threads.
unsafe extern "C" fn connect(arg: *mut c_void, address: *const c_char, fd: *mut c_int) -> c_int {
    let dialled = catch_unwind(AssertUnwindSafe(|| {
        // SAFETY: `arg` is the dialer passed at set-up, which lives until the node is destroyed.
        // `address` is a text that is valid during this call.
        let (dialer, address) = unsafe { (&*arg.cast::<Dialer>(), CStr::from_ptr(address)) };
        let address = address.to_str().map_err(io::Error::other)?;
        dialer(address)
    }));
    match dialled {
        Ok(Ok(socket)) => {
            // SAFETY: the engine passes a place for the descriptor and owns the descriptor
            // afterwards.
            unsafe { fd.write(socket.into_raw_fd()) };
            0
        }
        Ok(Err(error)) => {
            tracing::debug!(%error, "connect function");
            1
        }
        Err(_) => 1,
    }
}
