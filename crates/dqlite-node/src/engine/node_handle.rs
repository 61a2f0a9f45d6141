//! Owns the C pointer of a node and converts its errors.

use std::ffi::{CStr, c_int};
use std::fmt;

use libdqlite_sys::{Library, Node};

use crate::engine::checkpoint_threshold;
use crate::engine::peer_dialer::Dialer;
use crate::engine::raft_memory;
use crate::engine::snapshot_settings::SnapshotSettings;

/// An error of the engine, or of our own checks before a call.
#[derive(Debug)]
pub struct EngineError {
    step: &'static str,
    code: c_int,
    message: String,
}

impl EngineError {
    pub(super) fn usage(step: &'static str, message: impl Into<String>) -> Self {
        Self {
            step,
            code: 0,
            message: message.into(),
        }
    }

    /// The failed step: `create`, `bind`, `start`, `stop`, or the name of an option.
    pub fn step(&self) -> &'static str {
        self.step
    }

    /// The engine's error code; 0 if our own check failed.
    pub fn code(&self) -> i32 {
        self.code
    }

    /// The engine's message. It may be empty or cut short; the data directory may tell more.
    pub fn message(&self) -> &str {
        &self.message
    }
}

impl fmt::Display for EngineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.code, self.message.as_str()) {
            (0, message) => write!(f, "{}: {message}", self.step),
            (code, "") => write!(f, "{}: the engine gave no reason (code {code})", self.step),
            (code, message) => write!(f, "{}: {message} (code {code})", self.step),
        }
    }
}

impl std::error::Error for EngineError {}

/// A node between create and destroy, with the dialer that its threads call.
pub(super) struct NodeHandle {
    library: &'static Library,
    node: *mut Node,
    dialer: *mut Dialer,
    /// Destroying a running node aborts the process, so a running node is never destroyed.
    pub(super) is_running: bool,
    /// Closed before the node is destroyed.
    pub(super) snapshots: SnapshotSettings,
}

// SAFETY: the engine allows calls from any thread, one at a time. `NodeHandle` is not `Sync`, so
// its owner is the only caller. The dialer is `Send + Sync`.
unsafe impl Send for NodeHandle {}

impl NodeHandle {
    /// Takes ownership of the result of create, which may be null.
    pub(super) fn new(library: &'static Library, node: *mut Node, dialer: Dialer) -> Self {
        let dialer = Box::into_raw(Box::new(dialer));
        Self {
            library,
            node,
            dialer,
            is_running: false,
            snapshots: SnapshotSettings::default(),
        }
    }

    pub(super) fn library(&self) -> &'static Library {
        self.library
    }

    pub(super) fn node(&self) -> *mut Node {
        self.node
    }

    /// The argument of the connect function; valid until the node is destroyed.
    pub(super) fn dialer(&self) -> *mut Dialer {
        self.dialer
    }

    /// Converts the return code of `step` into a result, with the engine's message.
    pub(super) fn check(&self, step: &'static str, code: c_int) -> Result<(), EngineError> {
        if code == 0 {
            Ok(())
        } else {
            Err(EngineError {
                step,
                code,
                message: self.message(),
            })
        }
    }

    fn message(&self) -> String {
        // SAFETY: a live node, or null, which this function accepts. The text is a buffer of the
        // node and is copied before the next call.
        unsafe {
            let text = (self.library.symbols().dqlite_node_errmsg)(self.node);
            if text.is_null() {
                return String::new();
            }
            CStr::from_ptr(text)
                .to_string_lossy()
                .trim()
                .trim_end_matches(':')
                .to_owned()
        }
    }
}

impl Drop for NodeHandle {
    fn drop(&mut self) {
        if self.is_running {
            return;
        }
        self.snapshots.close();
        raft_memory::close();
        checkpoint_threshold::close();
        // SAFETY: the node was never started, failed to start, or was stopped; the engine allows
        // the call in these states. The dialer came from `Box::into_raw`, and its user is gone with
        // the node.
        unsafe {
            if !self.node.is_null() {
                (self.library.symbols().dqlite_node_destroy)(self.node);
            }
            drop(Box::from_raw(self.dialer));
        }
    }
}
