//! The table of the engine's functions: C name, signature, first release.

use std::ffi::{c_char, c_int, c_uint, c_void};
use std::marker::{PhantomData, PhantomPinned};

use crate::version::Version;

/// A node of the engine, used only through pointers.
#[repr(C)]
pub struct Node {
    opaque: [u8; 0],
    not_ours: PhantomData<(*mut u8, PhantomPinned)>,
}

/// Identifies a member of a cluster.
pub type NodeId = u64;

/// A member for `dqlite_node_recover_ext`.
#[derive(Debug)]
#[repr(C)]
pub struct MemberInfo {
    /// The size of this structure.
    pub size: u64,
    /// The raft id.
    pub id: NodeId,
    /// A pointer to the address, which ends with NUL.
    pub address: u64,
    /// 0 is a voter.
    pub role: u64,
}

/// Connects the engine to a peer: `arg`, the address of the peer, and the place for the descriptor
/// of a connected stream socket. 0 means success.
pub type ConnectFn =
    unsafe extern "C" fn(arg: *mut c_void, address: *const c_char, fd: *mut c_int) -> c_int;

/// The strategy that keeps no more of the log than the size of the snapshot, for
/// `dqlite_node_set_snapshot_params_v2`.
pub const SNAPSHOT_TRAILING_DYNAMIC: c_int = 1;

/// One row of the table.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    /// The name in C.
    pub name: &'static str,
    /// True if an engine must have it.
    pub required: bool,
    /// The first release that has it.
    pub since: Version,
    /// The C types of result and parameters, to compare them with a header.
    pub signature: &'static [&'static str],
}

/// The C spelling of a type.
trait Spelt {
    const IN_C: &'static str;
}

macro_rules! spelt {
    ($($type:ty = $text:literal;)*) => {
        $(impl Spelt for $type { const IN_C: &'static str = $text; })*
    };
}

spelt! {
    bool = "bool";
    c_int = "int";
    c_uint = "unsigned";
    u64 = "unsigned long long";
    usize = "size_t";
    *const c_char = "const char *";
    *mut c_void = "void *";
    *mut Node = "dqlite_node *";
    *mut *mut Node = "dqlite_node **";
    *mut MemberInfo = "dqlite_node_info_ext *";
    ConnectFn = "int (*)(void *, const char *, int *)";
}

macro_rules! result {
    () => {
        "void"
    };
    ($type:ty) => {
        <$type as Spelt>::IN_C
    };
}

macro_rules! symbols {
    (@type required $function:ty) => { $function };
    (@type optional $function:ty) => { Option<$function> };
    (@keep required $found:ident) => { $found? };
    (@keep optional $found:ident) => { $found.ok() };
    ($($(#[$doc:meta])* $need:ident since ($major:literal, $minor:literal, $release:literal)
        fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        /// The engine's functions. The page of the crate has the rules for callers.
        #[derive(Debug)]
        pub struct Symbols {
            $($(#[$doc])* pub $name:
                symbols!(@type $need unsafe extern "C" fn($($argument: $type),*) $(-> $result)?),)*
        }

        /// All functions in the order of [`Symbols`].
        pub const TABLE: &[Entry] = &[$(Entry {
            name: stringify!($name),
            required: matches!(stringify!($need).as_bytes(), b"required"),
            since: Version::new($major, $minor, $release),
            signature: &[result!($($result)?), $(<$type as Spelt>::IN_C),*],
        },)*];

        impl Symbols {
            /// Looks up each function in `library`.
            ///
            /// # Safety
            /// `library` is a libdqlite: names of the table have the signatures of the table.
            pub(crate) unsafe fn find(
                library: &libloading::os::unix::Library,
            ) -> Result<Self, libloading::Error> {
                $(
                    // SAFETY: the caller says that this name has this signature.
                    let $name = unsafe {
                        library.get::<unsafe extern "C" fn($($argument: $type),*) $(-> $result)?>(
                            stringify!($name),
                        )
                    }
                    .map(|symbol| *symbol);
                )*
                Ok(Self { $($name: symbols!(@keep $need $name),)* })
            }
        }
    };
}

symbols! {
    /// The release as a number: major * 10000 + minor * 100 + release.
    required since (1, 0, 0) fn dqlite_version_number() -> c_int;
    /// Creates a node and copies both strings. On failure a node is set as well, and must be
    /// destroyed.
    required since (1, 0, 0) fn dqlite_node_create(
        id: NodeId, address: *const c_char, data_dir: *const c_char, node: *mut *mut Node
    ) -> c_int;
    /// Frees a node that was never started, or was stopped.
    required since (1, 0, 0) fn dqlite_node_destroy(node: *mut Node);
    /// Binds the listener at once. It must be called exactly once.
    required since (1, 0, 0) fn dqlite_node_set_bind_address(
        node: *mut Node, address: *const c_char
    ) -> c_int;
    /// The bound address, which shows the port or name that was chosen automatically.
    required since (1, 0, 0) fn dqlite_node_get_bind_address(node: *mut Node) -> *const c_char;
    /// Sets the function that connects to peers. It runs on worker threads of the engine.
    required since (1, 0, 0) fn dqlite_node_set_connect_func(
        node: *mut Node, connect: ConnectFn, arg: *mut c_void
    ) -> c_int;
    /// The latency in one direction. An election starts after 15 to 30 times this value.
    required since (1, 9, 0) fn dqlite_node_set_network_latency_ms(
        node: *mut Node, latency_ms: c_uint
    ) -> c_int;
    /// The failure domain that DESCRIBE reports.
    required since (1, 5, 0) fn dqlite_node_set_failure_domain(node: *mut Node, code: u64) -> c_int;
    /// The number of log entries between snapshots, and after the last one.
    required since (1, 8, 0) fn dqlite_node_set_snapshot_params(
        node: *mut Node, threshold: c_uint, trailing: c_uint
    ) -> c_int;
    /// The same, with a strategy for the entries to keep.
    optional since (1, 18, 2) fn dqlite_node_set_snapshot_params_v2(
        node: *mut Node, threshold: c_uint, trailing: c_uint, strategy: c_int
    ) -> c_int;
    /// The size of writes to the log: a power of two from 512 to 256 KiB.
    required since (1, 15, 0) fn dqlite_node_set_block_size(node: *mut Node, bytes: usize) -> c_int;
    /// Moves damaged segments away at start if it is true.
    required since (1, 16, 0) fn dqlite_node_set_auto_recovery(node: *mut Node, on: bool) -> c_int;
    /// Compresses snapshots; fails if the engine does not support it.
    required since (1, 16, 2) fn dqlite_node_set_snapshot_compression(
        node: *mut Node, on: bool
    ) -> c_int;
    /// The time that a writer waits in the queue of its database.
    optional since (1, 18, 2) fn dqlite_node_set_busy_timeout(
        node: *mut Node, timeout_ms: c_uint
    ) -> c_int;
    /// Appends these members to the log of a node that was never started, in place of the former
    /// ones. After a failure the directory stays locked until the process ends.
    optional since (1, 8, 0) fn dqlite_node_recover_ext(
        node: *mut Node, members: *mut MemberInfo, count: c_int
    ) -> c_int;
    /// Starts the node and returns when the engine's loop runs.
    required since (1, 0, 0) fn dqlite_node_start(node: *mut Node) -> c_int;
    /// Stops the node and joins the engine's thread. There is no timeout.
    required since (1, 0, 0) fn dqlite_node_stop(node: *mut Node) -> c_int;
    /// The text of the last failure. It may be empty, and the node may be null.
    required since (1, 0, 0) fn dqlite_node_errmsg(node: *mut Node) -> *const c_char;
}
