//! One method for each option.

use std::path::Path;
use std::time::Duration;

use dqlite_control::options::{
    InitialState, LogLevel, OnDamage, TlsVersion, TrailingStrategy, TwoNode,
};
use serde_json::{Map, Value};

use super::{NodeBuilder, milliseconds};

/// Identity and membership.
impl NodeBuilder {
    /// The addresses of all nodes, in the same order on each node. The first node creates the
    /// cluster if none exists yet; the others join it.
    pub fn cluster<T: Into<String>>(self, addresses: impl IntoIterator<Item = T>) -> Self {
        self.list("cluster", addresses)
    }

    /// The behaviour of a node with an empty data directory.
    pub fn initial_state(self, state: InitialState) -> Self {
        self.option("initial_state", state.as_str())
    }

    /// The address to listen on, `HOST:PORT`, if it differs from the address that others connect
    /// to. The host may be a wildcard.
    pub fn bind_address(self, address: &str) -> Self {
        self.option("bind_address", address)
    }

    /// The path of the Unix socket for programs on the same machine. By default it is `node.sock`
    /// in the data directory.
    pub fn unix_socket(self, path: impl AsRef<Path>) -> Self {
        self.path("unix_socket", path.as_ref())
    }

    /// Disables the Unix socket.
    pub fn no_unix_socket(self) -> Self {
        self.option("unix_socket", false)
    }

    /// The id of the node, used at its first start only. By default the node chooses one.
    pub fn node_id(self, id: u64) -> Self {
        self.option("node_id", id)
    }

    /// Nodes with the same number are expected to fail together, such as those in one rack. Voters
    /// are spread over the failure domains.
    pub fn failure_domain(self, domain: u64) -> Self {
        self.option("failure_domain", domain)
    }

    /// Nodes with a lower weight are promoted first.
    pub fn weight(self, weight: u32) -> Self {
        self.option("weight", weight)
    }

    /// Lets this node assign roles while it is the leader.
    pub fn manage_roles(self, manage: bool) -> Self {
        self.option("manage_roles", manage)
    }

    /// The desired number of voters, an odd number.
    pub fn voters(self, voters: u32) -> Self {
        self.option("voters", voters)
    }

    /// The desired number of stand-bys. They store the data and do not vote.
    pub fn standbys(self, standbys: u32) -> Self {
        self.option("standbys", standbys)
    }

    /// The role of the second node in a cluster of exactly two.
    pub fn two_node(self, policy: TwoNode) -> Self {
        self.option("two_node", policy.as_str())
    }

    /// The time between two checks of the roles.
    pub fn roles_interval(self, interval: Duration) -> Self {
        self.seconds("roles_interval", interval)
    }

    /// A member that does not respond for this long loses its role to another one.
    pub fn offline_after(self, silence: Duration) -> Self {
        self.seconds("offline_after", silence)
    }

    /// The maximum number of nodes that are asked for the leader at the same time.
    pub fn leader_probe_limit(self, nodes: u32) -> Self {
        self.option("leader_probe_limit", nodes)
    }
}

/// Time, storage and execution.
impl NodeBuilder {
    /// The time that a message takes between two nodes, in whole milliseconds. An election starts
    /// after 15 to 30 times as long. All nodes need the same value.
    pub fn network_latency(self, latency: Duration) -> Self {
        self.option("network_latency_ms", milliseconds(latency))
    }

    /// How long a write waits while another transaction holds the write lock, in whole
    /// milliseconds.
    pub fn busy_timeout(self, timeout: Duration) -> Self {
        self.option("busy_timeout_ms", milliseconds(timeout))
    }

    /// Transactions that end while a log entry is replicated share the next entry. With `false`,
    /// each transaction has its own.
    pub fn group_commit(self, group: bool) -> Self {
        self.option("group_commit", group)
    }

    /// The maximum number of log entries between two snapshots. A snapshot is also taken when the
    /// log since the last one has a sixth of the size of the data, but at least 32 MiB.
    pub fn snapshot_threshold(self, entries: u32) -> Self {
        self.option("snapshot_threshold", entries)
    }

    /// The maximum number of log entries that remain after a snapshot, for nodes that were away. In
    /// memory they take at most a sixth of the size of the data, or 32 MiB if that is more. At
    /// least [`snapshot_threshold`](Self::snapshot_threshold).
    pub fn snapshot_trailing(self, entries: u32) -> Self {
        self.option("snapshot_trailing", entries)
    }

    /// Allows fewer log entries after a small snapshot.
    pub fn snapshot_trailing_strategy(self, strategy: TrailingStrategy) -> Self {
        self.option("snapshot_trailing_strategy", strategy.as_str())
    }

    /// Compresses new snapshots, which is the default. Both formats are read.
    pub fn snapshot_compression(self, compress: bool) -> Self {
        self.option("snapshot_compression", compress)
    }

    /// Has no effect: a member fetches every snapshot in pieces.
    pub fn copy_above_bytes(self, bytes: u32) -> Self {
        self.option("copy_above_bytes", bytes)
    }

    /// The maximum speed at which this node fetches a snapshot from the leader; 0 means no limit.
    pub fn copy_bytes_per_second(self, bytes: u64) -> Self {
        self.option("copy_bytes_per_second", bytes)
    }

    /// The memory that the node may use; 0 means no limit. When it is used up, databases cannot
    /// grow any more.
    pub fn memory_limit_bytes(self, bytes: u64) -> Self {
        self.option("memory_limit_bytes", bytes)
    }

    /// The size of writes to the log, a power of two. By default the node measures which size the
    /// disk supports.
    pub fn block_size_bytes(self, bytes: u32) -> Self {
        self.option("block_size_bytes", bytes)
    }

    /// Lets raft move damaged log segments aside. By default only a single voter does so.
    pub fn auto_recovery(self, recover: bool) -> Self {
        self.option("auto_recovery", recover)
    }

    /// The reaction to damaged data while the other voters have a leader.
    pub fn on_damage(self, policy: OnDamage) -> Self {
        self.option("on_damage", policy.as_str())
    }

    /// Has no effect: each client has a thread of its own.
    pub fn worker_threads(self, threads: u32) -> Self {
        self.option("worker_threads", threads)
    }
}

/// TLS.
impl NodeBuilder {
    /// Enables TLS. The three PEM files are the certificate, its key, and the authorities that sign
    /// the certificates of clients and other nodes. The certificate must be valid for the host of
    /// the address, and for servers and clients.
    pub fn tls(self, cert: impl AsRef<Path>, key: impl AsRef<Path>, ca: impl AsRef<Path>) -> Self {
        self.tls_cert(cert).tls_key(key).tls_ca(ca)
    }

    /// A secret that all nodes and clients of the cluster share. It enables TLS without certificate
    /// files.
    pub fn secret(self, secret: &str) -> Self {
        self.option("secret", secret)
    }

    /// The file that contains the secret of the cluster.
    pub fn secret_file(self, path: impl AsRef<Path>) -> Self {
        self.path("secret_file", path.as_ref())
    }

    /// The certificate; see [`tls`](Self::tls).
    pub fn tls_cert(self, path: impl AsRef<Path>) -> Self {
        self.path("tls_cert", path.as_ref())
    }

    /// The key of the certificate; see [`tls`](Self::tls).
    pub fn tls_key(self, path: impl AsRef<Path>) -> Self {
        self.path("tls_key", path.as_ref())
    }

    /// The authorities; see [`tls`](Self::tls).
    pub fn tls_ca(self, path: impl AsRef<Path>) -> Self {
        self.path("tls_ca", path.as_ref())
    }

    /// The name in the certificates of all nodes. By default it is the host of the address.
    pub fn tls_server_name(self, name: &str) -> Self {
        self.option("tls_server_name", name)
    }

    /// The oldest TLS version that is accepted.
    pub fn tls_min_version(self, version: TlsVersion) -> Self {
        self.option("tls_min_version", version.as_str())
    }

    /// Only certificates with one of these names may change members and roles and copy databases.
    /// `*.` at the start of a name stands for one label. By default all valid certificates may.
    pub fn tls_admin<T: Into<String>>(self, names: impl IntoIterator<Item = T>) -> Self {
        self.list("tls_admin", names)
    }

    /// The time between two checks for changed certificate files.
    pub fn tls_reload_interval(self, interval: Duration) -> Self {
        self.seconds("tls_reload_interval", interval)
    }

    /// Connections between nodes are opened again after this time, so that certificates are checked
    /// again; zero means never.
    pub fn tls_max_stream_age(self, age: Duration) -> Self {
        self.seconds("tls_max_stream_age", age)
    }
}

/// Limits and timeouts of client connections.
impl NodeBuilder {
    /// The maximum number of connections that use a database. Operators and other nodes connect
    /// beyond it.
    pub fn max_connections(self, connections: u32) -> Self {
        self.option("max_connections", connections)
    }

    /// The maximum size of a request.
    pub fn max_frame_bytes(self, bytes: u32) -> Self {
        self.option("max_frame_bytes", bytes)
    }

    /// The maximum size of a row, of a database that is copied, and of all rows that a write
    /// returns outside a transaction.
    /// Rounded up to a power of two, and at least `max_frame_bytes`.
    pub fn max_reply_bytes(self, bytes: u32) -> Self {
        self.option("max_reply_bytes", bytes)
    }

    /// A new connection is closed if it does not send a valid handshake within this time.
    pub fn handshake_timeout(self, timeout: Duration) -> Self {
        self.seconds("handshake_timeout", timeout)
    }

    /// A connection without a request for this long is closed; zero means never.
    pub fn idle_timeout(self, timeout: Duration) -> Self {
        self.seconds("idle_timeout", timeout)
    }

    /// A connection without a request for this long is closed if a transaction is open; zero means
    /// never.
    pub fn idle_in_transaction_timeout(self, timeout: Duration) -> Self {
        self.seconds("idle_in_transaction_timeout", timeout)
    }

    /// A connection is closed if the client stops in the middle of a request, or does not read its
    /// reply, for this long; zero means never.
    pub fn progress_timeout(self, timeout: Duration) -> Self {
        self.seconds("progress_timeout", timeout)
    }

    /// A statement that runs longer is interrupted; zero means never.
    pub fn statement_timeout(self, timeout: Duration) -> Self {
        self.seconds("statement_timeout", timeout)
    }

    /// Has no effect: every query reads the node's own memory.
    pub fn local_reads(self, enabled: bool) -> Self {
        self.option("local_reads", enabled)
    }

    /// TCP keep-alive of client connections, in whole seconds: the idle time, the time between two
    /// probes, and the number of probes.
    pub fn keepalive(self, idle: Duration, interval: Duration, probes: u32) -> Self {
        let parts = [idle.as_secs(), interval.as_secs(), probes.into()];
        self.option("keepalive", parts.to_vec())
    }

    /// A connection is closed if the client does not acknowledge sent data for this long; zero uses
    /// the default of the system.
    pub fn user_timeout(self, timeout: Duration) -> Self {
        self.option("user_timeout_ms", milliseconds(timeout))
    }
}

/// The process and its log.
impl NodeBuilder {
    /// The address at which the node answers health checks, Prometheus and browsers over HTTP.
    /// Beyond loopback it needs TLS or [`admin_token`](Self::admin_token).
    pub fn admin_address(self, address: &str) -> Self {
        self.option("admin_address", address)
    }

    /// A token of at least 16 characters that requests to
    /// [`admin_address`](Self::admin_address) must contain, except those of probes.
    pub fn admin_token(self, token: &str) -> Self {
        self.option("admin_token", token)
    }

    /// The file that contains the [`admin_token`](Self::admin_token).
    pub fn admin_token_file(self, path: impl AsRef<Path>) -> Self {
        self.path("admin_token_file", path.as_ref())
    }

    /// Has no effect: the engine is part of the executable.
    pub fn engine(self, path: impl AsRef<Path>) -> Self {
        self.path("engine", path.as_ref())
    }

    /// The executable `dqlite`. By default the supervisor searches `DQLITE_EXECUTABLE`, the
    /// directory of the running executable and `PATH`.
    pub fn executable(self, path: impl AsRef<Path>) -> Self {
        self.path("executable", path.as_ref())
    }

    /// Adds an environment variable for the node process.
    pub fn env(mut self, name: &str, value: &str) -> Self {
        let known = self
            .options
            .entry("env")
            .or_insert_with(|| Value::Object(Map::default()));
        // `build` reports any other value that was set by `option`.
        if let Value::Object(variables) = known {
            variables.insert(name.to_owned(), value.into());
        }
        self
    }

    /// The time in which a node must start to accept connections. It is extended while the node
    /// loads its data.
    pub fn start_timeout(self, timeout: Duration) -> Self {
        self.seconds("start_timeout", timeout)
    }

    /// How long a start then waits for the node to become ready.
    pub fn ready_grace(self, grace: Duration) -> Self {
        self.seconds("ready_grace", grace)
    }

    /// The time in which a node must stop. After that its process is killed.
    pub fn stop_timeout(self, timeout: Duration) -> Self {
        self.seconds("stop_timeout", timeout)
    }

    /// Transfers leadership and the role of voter before the node stops.
    pub fn handover_on_stop(self, handover: bool) -> Self {
        self.option("handover_on_stop", handover)
    }

    /// The timeout of that transfer.
    pub fn handover_timeout(self, timeout: Duration) -> Self {
        self.seconds("handover_timeout", timeout)
    }

    /// Starts the process again after a crash.
    pub fn restart(self, restart: bool) -> Self {
        self.option("restart", if restart { "on-crash" } else { "never" })
    }

    /// The node stays down after more than `crashes` crashes within `window`.
    pub fn restart_limit(self, crashes: u32, window: Duration) -> Self {
        let pair = vec![Value::from(crashes), Value::from(window.as_secs_f64())];
        self.option("restart_limit", pair)
    }

    /// The process is ended and started again if raft's thread is stuck for this long; zero means
    /// never.
    pub fn watchdog_timeout(self, timeout: Duration) -> Self {
        self.seconds("watchdog_timeout", timeout)
    }

    /// The least severe messages that are logged.
    pub fn log_level(self, level: LogLevel) -> Self {
        self.option("log_level", level.as_str())
    }

    /// The log level of executed statements. They are logged with their duration and without
    /// parameters. By default they are not logged.
    pub fn trace_sql(self, level: LogLevel) -> Self {
        self.option("trace_sql", level.as_str())
    }

    /// Logs statements that take longer than this, in whole milliseconds; zero logs none.
    pub fn slow_statement(self, limit: Duration) -> Self {
        self.option("slow_statement_ms", milliseconds(limit))
    }
}

impl NodeBuilder {
    fn seconds(self, name: &str, duration: Duration) -> Self {
        self.option(name, duration.as_secs_f64())
    }

    fn list<T: Into<String>>(self, name: &str, texts: impl IntoIterator<Item = T>) -> Self {
        let texts = texts.into_iter().map(|text| Value::from(text.into()));
        self.option(name, texts.collect::<Value>())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns a builder with a valid value of every option that can stand beside certificates.
    fn with_all_options() -> NodeBuilder {
        NodeBuilder::new("h:1".into(), Path::new("/n"))
            .cluster(["h:1", "i:1"])
            .initial_state(InitialState::New)
            .bind_address("*:1")
            .unix_socket("/s")
            .node_id(7)
            .failure_domain(1)
            .weight(1)
            .manage_roles(false)
            .voters(5)
            .standbys(0)
            .two_node(TwoNode::Voters)
            .roles_interval(SECOND)
            .offline_after(SECOND)
            .leader_probe_limit(1)
            .network_latency(Duration::from_millis(5))
            .busy_timeout(SECOND)
            .group_commit(true)
            .snapshot_threshold(8)
            .snapshot_trailing(8)
            .snapshot_trailing_strategy(TrailingStrategy::Dynamic)
            .snapshot_compression(false)
            .copy_above_bytes(65_536)
            .copy_bytes_per_second(1)
            .memory_limit_bytes(1)
            .block_size_bytes(4096)
            .auto_recovery(false)
            .on_damage(OnDamage::Fail)
            .worker_threads(4)
            .tls("/c", "/k", "/a")
            .tls_server_name("db")
            .tls_min_version(TlsVersion::Tls12)
            .tls_admin(["*.ops"])
            .tls_reload_interval(SECOND)
            .tls_max_stream_age(SECOND)
            .max_connections(1)
            .max_frame_bytes(65_536)
            .max_reply_bytes(1 << 30)
            .handshake_timeout(SECOND)
            .idle_timeout(SECOND)
            .idle_in_transaction_timeout(SECOND)
            .progress_timeout(SECOND)
            .statement_timeout(SECOND)
            .local_reads(true)
            .keepalive(SECOND, SECOND, 1)
            .user_timeout(SECOND)
            .engine("/e")
            .executable("/x")
            .env("A", "1")
            .env("B", "2")
            .start_timeout(SECOND)
            .ready_grace(SECOND)
            .stop_timeout(SECOND)
            .handover_on_stop(false)
            .handover_timeout(SECOND)
            .restart(false)
            .restart_limit(1, SECOND)
            .admin_address("127.0.0.1:2")
            .admin_token("correct horse battery")
            .watchdog_timeout(SECOND)
            .log_level(LogLevel::Debug)
            .trace_sql(LogLevel::Debug)
            .slow_statement(SECOND)
    }

    #[test]
    fn every_option_has_a_method() {
        with_all_options().build().unwrap();
        // These take the place of other options.
        let builder = with_all_options().secret("s").secret_file("/s");
        let builder = builder.admin_token_file("/t");
        let set: BTreeSet<&str> = builder.options.keys().map(String::as_str).collect();
        let known: BTreeSet<&str> = NodeBuilder::option_names().collect();
        assert_eq!(set, known);
        assert_eq!(builder.options["env"]["B"], "2");
    }
}
