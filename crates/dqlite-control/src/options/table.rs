//! The table of all options.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, de::Error as _};

use super::value_type::ValueType::{
    Address, AddressList, Bool, DnsName, Environment, Integer, Keepalive, Keyword, ListenAddress,
    NamePatterns, Networks, OddInteger, Path, PathOrBool, Retention, Seconds, Secret, UnsignedId,
};
use super::{
    Complaint, InitialState, LogLevel, OnDamage, OptionSpec, RestartPolicy, TlsVersion, TraceSql,
    TwoNode, check, is_given, parse, read, to_json,
};
use crate::{Options, address};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const HOUR_MS: u64 = 3_600_000;
const HOUR: f64 = 3600.0;
const WEEK: f64 = 604_800.0;

/// One raft message has room for the headers of 262,000 entries, and a member that was away
/// may need all missing entries in one message: those kept from before the last snapshot, and those
/// since.
const MAX_LOG_ENTRIES: u64 = 130_000;
const UPSTREAM_SNAPSHOT_THRESHOLD: u32 = 1024;
const UPSTREAM_SNAPSHOT_TRAILING: u32 = 8192;

/// Defines structs with one field for each option, in `$table` the table of all rows, and the macro
/// `$describe`, which turns the name of an option into its description.
///
/// A row is: description, name, type, default, range, and `at_runtime` if the option can be changed
/// while the node runs.
macro_rules! options {
    ($table:ident, $describe:ident; $($(#[$about:meta])* $config:ident { $(
        $(#[doc = $description:literal])+
        $name:ident: $type:ty = $default:expr, $value_type:expr $(, $at_runtime:ident)?;
    )* })+) => {
        $(
            $(#[$about])*
            #[derive(Clone, Debug, PartialEq)]
            pub struct $config {
                $($(#[doc = $description])+ pub $name: $type,)*
            }

            impl $config {
                fn read(options: &Options) -> Self {
                    Self { $($name: read(options, stringify!($name)).unwrap_or($default),)* }
                }

                /// Takes over the valid values that `options` has for these fields.
                pub fn change(&mut self, options: &Options) {
                    $(if let Some(value) = read(options, stringify!($name)) {
                        self.$name = value;
                    })*
                }

                /// Returns the value of an option; `None` if it is not one of these fields.
                pub fn value(&self, name: &str) -> Option<serde_json::Value> {
                    match name {
                        $(stringify!($name) => Some(to_json(&self.$name)),)*
                        _ => None,
                    }
                }
            }
        )+

        impl $table {
            /// The definitions of the options.
            pub const OPTIONS: &[OptionSpec] = &[$($(OptionSpec {
                name: stringify!($name),
                value_type: $value_type,
                changes_at_runtime: <[&str]>::len(&[$(stringify!($at_runtime))?]) > 0,
                description: concat!($($description),+).trim_ascii(),
                default: || to_json::<$type>(&$default),
                parse: |value| parse::<$type>(value).map(drop),
            },)*)+];
        }

        #[doc(hidden)]
        #[macro_export]
        macro_rules! $describe {
            $($(($name) => { concat!($($description, "\n"),+) };)*)+
        }
    };
}

options! {
    NodeConfig, describe_node_option;
    /// Options of the node process.
    NodeConfig {
        /// The address that clients and other nodes connect to.
        address: String = String::new(), Address;
        /// The directory that stores all data of the node.
        data_dir: PathBuf = PathBuf::new(), Path;
        /// The id of the node, used at its first start only. By default the node chooses one. A
        /// member that has lost its data rejoins with a new id.
        node_id: Option<Id> = None, UnsignedId { min: 1 };
        /// The address that the node listens on, if it differs from `address`. The host may be a
        /// wildcard.
        bind_address: Option<String> = None, ListenAddress;
        /// The Unix socket for programs on the same machine: a path, `true` for `node.sock` in the
        /// data directory, or `false` for none.
        unix_socket: UnixSocket = UnixSocket::Enabled(true), PathOrBool;
        /// The addresses of all nodes, in the same order on each node. The first node bootstraps
        /// the cluster if none exists yet; the others join it.
        cluster: Vec<String> = Vec::new(), AddressList;
        /// The behaviour of a node with an empty data directory: `new` bootstraps the cluster even
        /// if other nodes are down, `existing` only joins.
        initial_state: InitialState = InitialState::Auto, Keyword(InitialState::KEYWORDS);
        /// Nodes with the same number are expected to fail together, such as those in one rack.
        /// Voters are spread over the failure domains.
        failure_domain: Id = Id(0), UnsignedId { min: 0 };
        /// Nodes with a lower weight are promoted first.
        weight: u32 = 0, Integer(0, (1 << 31) - 1);
        /// The one-way latency between nodes. The election timeout is 15 to 30 times this, and
        /// grows under pressure. All nodes need the same value.
        network_latency_ms: u32 = 20, Integer(1, HOUR_MS);
        /// How long a write waits while another transaction holds the write lock.
        busy_timeout_ms: u32 = 5000, Integer(0, HOUR_MS);
        /// The maximum number of log entries between two snapshots. The cost of the log usually
        /// triggers a snapshot earlier. If only `snapshot_trailing` is set, the default is 1024.
        snapshot_threshold: u32 = 65_000, Integer(1, MAX_LOG_ENTRIES);
        /// The maximum number of log entries that remain after a snapshot, for lagging nodes. At
        /// least `snapshot_threshold`. The size of the log can leave fewer. If only
        /// `snapshot_threshold` is set, the default is 8192.
        snapshot_trailing: u32 = 130_000, Integer(4, MAX_LOG_ENTRIES);
        /// The maximum rate at which this node fetches a snapshot from the leader; 0 means no
        /// limit.
        copy_bytes_per_second: u64 = 0, Integer(0, 1 << 40);
        /// The memory that the node may use. The cache and the log in memory follow from it. By
        /// default 80 % of the memory of the machine or container; 0 means no limit.
        memory_limit_bytes: Option<u64> = None, Integer(0, 1 << 50);
        /// What to do with corrupt data while the other voters have a leader: `rejoin` moves the
        /// data aside and rejoins, `fail` does not start.
        on_damage: OnDamage = OnDamage::Rejoin, Keyword(OnDamage::KEYWORDS);
        /// Lets this node assign roles while it is the leader.
        manage_roles: bool = true, Bool;
        /// The desired number of voters.
        voters: u32 = 3, OddInteger(1, 99);
        /// The desired number of stand-bys. They store the data and do not vote.
        standbys: u32 = 3, Integer(0, 99);
        /// The role of the second node in a cluster of exactly two.
        two_node: TwoNode = TwoNode::StandBy, Keyword(TwoNode::KEYWORDS);
        /// The interval between checks of the roles.
        roles_interval: f64 = 10.0, Seconds(0.1, HOUR);
        /// A member that does not respond for this long loses its role to another one. At least two
        /// election timeouts.
        offline_after: f64 = 10.0, Seconds(0.5, HOUR);
        /// Before a stop, the node has this long to transfer leadership and the role of voter; 0
        /// disables the transfer. It includes up to 5 s for open writing transactions.
        handover_timeout: f64 = 8.0, Seconds(0.0, 60.0);
        /// A secret that all nodes and clients of the cluster share. It enables TLS without
        /// certificate files. `dqlite secret new` creates one. The default is `DQLITE_SECRET`.
        secret: Option<String> = None, Secret;
        /// A file that contains the secret. The default is `DQLITE_SECRET_FILE`.
        secret_file: Option<PathBuf> = None, Path;
        /// The certificate for clients and other nodes, a PEM file. Together with `tls_key` and
        /// `tls_ca` it enables TLS.
        tls_cert: Option<PathBuf> = None, Path;
        /// The key of the certificate, a PEM file.
        tls_key: Option<PathBuf> = None, Path;
        /// The CA certificates that sign the certificates of clients and other nodes, a PEM file.
        tls_ca: Option<PathBuf> = None, Path;
        /// The name in the certificates of all nodes. By default it is the host of the address.
        tls_server_name: Option<String> = None, DnsName;
        /// The minimum TLS version that is accepted.
        tls_min_version: TlsVersion = TlsVersion::Tls13, Keyword(TlsVersion::KEYWORDS);
        /// Only certificates with one of these names may change members and roles and copy
        /// databases. `*.` at the start of a name stands for one label. If empty, all valid
        /// certificates may.
        tls_admin: Vec<String> = Vec::new(), NamePatterns;
        /// The maximum number of connections that use a database. Operators and other nodes connect
        /// beyond it.
        max_connections: u32 = 1024, Integer(1, 100_000);
        /// The maximum size of a request.
        max_frame_bytes: u32 = 128 << 20, Integer(64 * KIB, 1024 * MIB);
        /// The maximum size of a row, of a dump, and of all rows that a write returns outside a
        /// transaction. Rounded up to a power of two, and at least `max_frame_bytes`.
        max_reply_bytes: u32 = 1 << 30, Integer(64 * MIB, 1024 * MIB);
        /// A connection without a request for this long is closed if a transaction is open; 0
        /// disables it.
        idle_in_transaction_timeout: f64 = 300.0, Seconds(0.0, WEEK), at_runtime;
        /// A connection is closed if the client stops in the middle of a request for this long; 0
        /// disables it. A client that reads no rows for this long is closed only if it keeps a
        /// writer waiting, or has passed `statement_timeout`.
        progress_timeout: f64 = 30.0, Seconds(0.0, HOUR);
        /// A statement that runs longer is interrupted; 0 disables it.
        statement_timeout: f64 = 0.0, Seconds(0.0, WEEK), at_runtime;
        /// TCP keep-alive of client connections: idle seconds, seconds between probes, and the
        /// number of probes. A client that keeps writers waiting is probed each second, and gets a
        /// quarter of that time since its last answer, but at least 3 s.
        keepalive: (u32, u32, u32) = (3, 3, 3), Keepalive;
        /// The address at which the node serves health checks, metrics and the web console over
        /// HTTP. By default there is none. Beyond loopback it needs TLS or `admin_token`.
        admin_address: Option<String> = None, ListenAddress;
        /// A token of at least 16 characters that requests to `admin_address` must contain, except
        /// those for `/livez`, `/readyz` and `/leader`. With it they need no client certificate.
        admin_token: Option<String> = None, Secret;
        /// The minimum log level.
        log_level: LogLevel = LogLevel::Info, Keyword(LogLevel::KEYWORDS), at_runtime;
        /// The log level of executed statements. They are logged with their duration and without
        /// parameters.
        trace_sql: TraceSql = TraceSql::Off, Keyword(TraceSql::KEYWORDS), at_runtime;
        /// Logs statements that take longer than this; 0 logs none.
        slow_statement_ms: u32 = 0, Integer(0, u32::MAX as u64), at_runtime;
        /// With more data, the node moves it from memory to the page file, once. By default
        /// 128 MiB, or a quarter of `memory_limit_bytes` if that is less.
        page_file_threshold_bytes: Option<u64> = None, Integer(0, 500 * MIB);
        /// The memory for pages of the page file. By default a quarter of `memory_limit_bytes`, or
        /// 1 GiB without a limit.
        page_cache_bytes: Option<u64> = None, Integer(64 * KIB, 1 << 40);
        /// Keeps whole pages in the log instead of their differences, as upstream does. While one
        /// voter or stand-by has this option, it holds for the whole cluster.
        whole_pages: bool = false, Bool;
        /// A file that contains the admin token. It is reloaded when it has changed.
        admin_token_file: Option<PathBuf> = None, Path;
        /// Limited credentials and certificates with one of these names are refused, and their
        /// connections are closed. Give all nodes the same list.
        tls_revoked: Vec<String> = Vec::new(), NamePatterns, at_runtime;
        /// Without TLS, a node accepts only its own machine, its members, its `cluster` list and
        /// these networks. The default is `DQLITE_TRUSTED_NETWORKS`, with commas.
        trusted_networks: Option<Vec<String>> = None, Networks;
        /// A folder or `s3://BUCKET/PREFIX` to which the leader writes a continuous backup. Give
        /// all nodes the same one.
        archive: Option<PathBuf> = None, Path;
        /// How far back a restore from `archive` must be able to go. The default value does not
        /// shorten a longer time that the archive has stored.
        archive_keep: f64 = 604_800.0, Retention(60.0, 1e9);
        /// A file from `dqlite secret new`, with which `archive` is encrypted.
        archive_key_file: Option<PathBuf> = None, Path;
        /// SQLite extensions, as shared libraries, that every connection loads. They run with the
        /// rights of the node. All nodes need the same ones.
        extensions: Vec<PathBuf> = Vec::new(), Path;
        /// For nodes that an orchestrator adds and deletes. A node that is not in its own `cluster`
        /// list leaves the cluster when it stops. A node that has left or was removed joins again
        /// at its next start, with a new id.
        elastic: bool = false, Bool;
        /// A name that resolves to all nodes, also those beyond `cluster`, such as a headless
        /// service. The first node bootstraps only if none of them has a cluster.
        discovery_address: Option<String> = None, Address;
        /// The address at which the node serves SQL over HTTP, for the clients of libSQL and Turso.
        /// By default there is none.
        http_address: Option<String> = None, ListenAddress;
        /// The database for requests to `http_address` whose URL names none.
        http_database: Option<String> = None, Keyword(&[]);
        /// The certificate for HTTPS at `http_address`, in PEM. By default it is `tls_cert`. It is
        /// reloaded when it has changed.
        http_cert: Option<PathBuf> = None, Path;
        /// The private key of `http_cert`, in PEM.
        http_key: Option<PathBuf> = None, Path;
        /// A proxy in front of `http_address` does the TLS. Without this option, a cluster with TLS
        /// serves plain HTTP only on loopback.
        http_behind_proxy: bool = false, Bool;
        /// Further names under which a cluster without TLS may be asked at `http_address`, such as
        /// that of its load balancer.
        http_hosts: Vec<String> = Vec::new(), NamePatterns;
        /// Over HTTP, `DROP TABLE` ignores foreign keys, so a tool can rebuild a table that has
        /// child rows. Otherwise such a drop is refused. Give all nodes the same value.
        http_drops_keep_rows: bool = false, Bool;
    }
}

options! {
    SupervisorOptions, describe_supervisor_option;
    /// Options of the supervisor, which starts and monitors the node process.
    SupervisorOptions {
        /// The executable `dqlite`. By default the supervisor searches `DQLITE_EXECUTABLE`, the
        /// directory of the running executable and `PATH`; Python uses that of its package.
        executable: Option<PathBuf> = None, Path;
        /// The timeout for a node to start accepting connections. It is extended while the node
        /// loads its data.
        start_timeout: f64 = 30.0, Seconds(0.001, 86_400.0);
        /// How long a start then waits for the node to become ready.
        ready_grace: f64 = 1.0, Seconds(0.0, HOUR);
        /// The timeout for a node to stop. After that its process is killed.
        stop_timeout: f64 = 15.0, Seconds(1.0, HOUR);
        /// Restarts the process after a crash. A node that is not embedded stays down after more
        /// than five crashes in a minute. Kills from outside do not count.
        restart: RestartPolicy = RestartPolicy::OnCrash, Keyword(RestartPolicy::KEYWORDS);
        /// Additional environment variables of the process.
        env: BTreeMap<String, String> = BTreeMap::new(), Environment;
    }
    /// Options of the supervisor for a node that several processes use.
    #[non_exhaustive]
    SharingOptions {
        /// All processes with this option and the same `data_dir`, such as the workers of a web
        /// server, use one node. The node runs as long as any of them.
        shared: bool = false, Bool;
        /// How long a `shared` node without workers waits for new ones, as during a reload. The
        /// wait ends early when the parent process of the workers has ended.
        shared_linger: f64 = 30.0, Seconds(0.0, HOUR);
    }
}

/// The value of `unix_socket`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum UnixSocket {
    /// `true`: a socket in the data directory. `false`: no socket.
    Enabled(bool),
    /// A socket at this path.
    At(PathBuf),
}

/// A 64-bit number. It may be given as decimal text, because many JSON writers lose digits above
/// 2^53.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Id(pub u64);

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum NumberOrText {
            Number(u64),
            Text(String),
        }
        match NumberOrText::deserialize(from)? {
            NumberOrText::Number(id) => Ok(Self(id)),
            NumberOrText::Text(text) => text.parse().map(Self).map_err(D::Error::custom),
        }
    }
}

impl NodeConfig {
    /// Checks the options of a node process and reads them. The error lists all invalid options.
    pub fn from_options(options: &Options) -> Result<Self, Vec<Complaint>> {
        let complaints = check(options, &[Self::OPTIONS]);
        if complaints.is_empty() {
            Ok(Self::read_checked(options))
        } else {
            Err(complaints)
        }
    }

    /// Reads options that were checked. Options of the supervisor are ignored.
    pub fn read_checked(options: &Options) -> Self {
        let mut config = Self::read(options);
        let min_timeout = 2.0 * config.election_timeout().as_secs_f64();
        if !is_given(options, "offline_after") {
            config.offline_after = config.offline_after.max(min_timeout);
        }

        // A program that sets one count was written for upstream's default of the other.
        match ["snapshot_threshold", "snapshot_trailing"].map(|name| is_given(options, name)) {
            [false, true] => config.snapshot_threshold = UPSTREAM_SNAPSHOT_THRESHOLD,
            [true, false] => config.snapshot_trailing = UPSTREAM_SNAPSHOT_TRAILING,
            _ => {}
        }
        config
    }

    /// Returns the shortest time after which a follower starts an election.
    pub fn election_timeout(&self) -> Duration {
        Duration::from_millis(u64::from(self.network_latency_ms) * 15)
    }

    /// Returns true if the node transfers its leadership and its role before it stops.
    pub fn hands_over(&self) -> bool {
        self.handover_timeout > 0.0
    }

    /// Returns `cluster` in the form in which addresses are compared.
    pub fn canonical_cluster(&self) -> Vec<String> {
        let addresses = self.cluster.iter();
        addresses.map(|text| address::canonical(text)).collect()
    }

    /// Returns the address that the node listens on.
    pub fn listen_address(&self) -> String {
        let text = self.bind_address.as_deref().unwrap_or(&self.address);
        address::to_listen_on(text).unwrap_or_else(|_| text.to_owned())
    }

    /// Returns false for the single node of a framework's settings, which has only its Unix socket.
    /// A port would let each user of the machine in.
    pub fn has_port(&self) -> bool {
        self.bind_address.is_some()
            || !self.cluster.is_empty()
            || self.unix_socket_path().is_none()
            || self.address != address::of_single_node(&self.data_dir)
    }

    /// Returns the path of the Unix socket, if there is one.
    pub fn unix_socket_path(&self) -> Option<PathBuf> {
        match &self.unix_socket {
            UnixSocket::Enabled(false) => None,
            UnixSocket::Enabled(true) => Some(self.data_dir.join("node.sock")),
            UnixSocket::At(path) => Some(path.clone()),
        }
    }
}

impl SupervisorOptions {
    /// Reads options that were checked. Options of the node process are ignored.
    pub fn read_checked(options: &Options) -> Self {
        Self::read(options)
    }
}

impl SharingOptions {
    /// Reads options that were checked against [`SupervisorOptions::OPTIONS`].
    pub fn read_checked(options: &Options) -> Self {
        Self::read(options)
    }
}
