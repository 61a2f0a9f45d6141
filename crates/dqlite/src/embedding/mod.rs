//! `Embedding`: the same settings on each machine of a cluster, and in each of its programs.

mod other_directory;
pub(crate) mod place;

use std::path::{Path, PathBuf, absolute};
use std::time::Duration;

use dqlite_client::{Config, Consistency};
use dqlite_control::Options;
use dqlite_control::options::{Complaint, UnixSocket};
use serde_json::Value;

use self::place::{Place, find_place, is_loopback, stored_address};
use crate::log_line::LogLine;
use crate::node::Node;
use crate::node::builder::path_value;
use crate::node_error::NodeError;

/// How long a start waits for the other machines, which may be starting, too.
const CLUSTER_TIMEOUT: Duration = Duration::from_mins(1);

/// The settings of a cluster whose nodes run inside your programs. They are the same on each
/// machine.
///
/// All programs of a machine share its node, which runs for as long as any of them. On a machine
/// that is no member, or as another user than the node's, a program is only a client.
///
/// Members on other machines need a secret, certificates or the option `trusted_networks`.
///
/// ```no_run
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let cluster = dqlite::Embedding::new("h1,h2,h3", "/var/lib/app")
///     .secret_file("/etc/app/secret")
///     .start()?;
/// let mut db = dqlite::blocking::Connection::open(&cluster.config("app"))?;
/// db.execute("CREATE TABLE IF NOT EXISTS people (name TEXT)", ())?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "the settings do nothing until `start` is called"]
pub struct Embedding {
    members: String,
    data_dir: PathBuf,
    options: Options,
}

/// A program's share of its machine's node; made by [`Embedding::start`].
///
/// Keep it until the program ends. If this is the last program, dropping it blocks until the node
/// has handed over. So handle SIGTERM, and return from `main`.
#[derive(Debug)]
#[must_use = "the program leaves the node when this is dropped"]
pub struct Embedded {
    /// `None` in a program that is only a client.
    _node: Option<Node>,
    config: Config,
}

impl Embedding {
    /// Describes a cluster of `members`, such as `h1,h2,h3` or `h1:9001,h2:9001,h3:9001`, whose
    /// nodes keep their data in `data_dir`. Without members, it is a single node that opens no
    /// port.
    pub fn new(members: &str, data_dir: impl AsRef<Path>) -> Self {
        let data_dir = data_dir.as_ref();
        Self {
            members: members.to_owned(),
            data_dir: absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned()),
            options: Options::new(),
        }
    }

    /// Sets the file with the secret of the cluster. The default is `DQLITE_SECRET_FILE`.
    pub fn secret_file(self, path: impl AsRef<Path>) -> Self {
        self.option("secret_file", path_value(path))
    }

    /// Sets an [option of the node](crate::NodeBuilder#options) by its name.
    pub fn option(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.options.insert(name.to_owned(), value.into());
        self
    }

    /// Starts or joins the node of this machine, and waits up to a minute until the node knows a
    /// leader. The first start of a cluster needs all its machines.
    pub fn start(self) -> Result<Embedded, NodeError> {
        let (node, config) = match self.place(false)? {
            Place::Member(address) => {
                let node = self.node(&address)?;
                node.start()?;
                node.wait_ready(CLUSTER_TIMEOUT)?;
                let config = node.options.client(&[])?;
                (Some(node), config)
            }
            Place::Client { address, reason } => {
                LogLine::warn(&format!("this program runs no node: {reason}"));
                (None, self.config_of_client(address, &reason)?)
            }
        };

        Ok(Embedded {
            _node: node,
            config: config.with_consistency(Consistency::Fresh),
        })
    }

    /// For the Python package: finds what a program with these settings is on this machine.
    /// `is_command` is true for a command of Django, which is never the server.
    #[doc(hidden)]
    pub fn place(&self, is_command: bool) -> Result<Place, NodeError> {
        self.check_protection()?;
        let named = self.options.get("address").and_then(Value::as_str);
        let place = find_place(&self.member_addresses()?, &self.data_dir, named, is_command);
        let place = place.map_err(unclear_members)?;

        if let Place::Member(address) = &place
            && let Some(other) = other_directory::find(&self.node(address)?.options)
        {
            let reason = format!(
                "the member {address} has its data in {}, and not in {}. Correct data_dir. To \
                 replace that member by an empty one, first move its directory aside",
                other.display(),
                self.data_dir.display()
            );
            let address = Some(address.clone());
            return Ok(Place::Client { address, reason });
        }
        Ok(place)
    }

    /// Fails if the members would talk across the network without TLS, and nobody has chosen that.
    /// A node's list of addresses stops neither listening nor forgery.
    fn check_protection(&self) -> Result<(), NodeError> {
        let members = self.member_addresses()?;
        let Some(first) = members.first() else {
            return Ok(());
        };
        if self.node(first)?.options.is_protected() {
            return Ok(());
        }

        let Some(remote) = members.iter().find(|it| !is_loopback(it)) else {
            return Ok(());
        };
        let reason = format!(
            "is needed, because others could read and change the traffic to {remote}. Run `dqlite \
             secret new FILE`, copy that file to each machine, and name it in secret_file or \
             DQLITE_SECRET_FILE. If you trust the network, or the cluster already runs without a \
             secret, give the node its option trusted_networks instead: in Django's OPTIONS as \
             \"node\": {{\"trusted_networks\": [\"10.0.0.0/24\"]}}, in a URL as \
             node.trusted_networks=[\"10.0.0.0/24\"]. The variable DQLITE_TRUSTED_NETWORKS does \
             the same, but a reload of a server does not bring new variables"
        );
        Err(NodeError::Config(vec![Complaint {
            option: "secret_file".to_owned(),
            value: String::new(),
            reason,
        }]))
    }

    /// Returns a node that is not started.
    fn node(&self, address: &str) -> Result<Node, NodeError> {
        let members = self.member_addresses()?;
        let mut builder = Node::builder(address, &self.data_dir).options(self.options.clone());
        if !members.is_empty() {
            builder = builder.cluster(members);
        }
        builder.embedded().build()
    }

    /// `own` is the address of this machine's node, and `reason` says why another program runs it.
    fn config_of_client(&self, own: Option<String>, reason: &str) -> Result<Config, NodeError> {
        let mut members = self.member_addresses()?.into_iter();
        let first = own.or_else(|| members.next());
        let first = first.expect("a machine without a list of members is the only member");

        let mut options = self.node(&first)?.options.clone();
        if options.node.has_port() {
            // The socket in the data directory is missing, or closed to this user.
            options.node.unix_socket = UnixSocket::Enabled(false);
        } else if stored_address(&self.data_dir) != Some(first) {
            // Root can use the socket, but a member of production may run behind it.
            let complaint = Complaint::new("data_dir", &path_value(&self.data_dir), reason);
            return Err(NodeError::Config(vec![complaint]));
        }
        options.client(&[])
    }

    fn member_addresses(&self) -> Result<Vec<String>, NodeError> {
        if self.members.is_empty() {
            return Ok(Vec::new());
        }

        // The node would start without the secret of a URL.
        if self.members.contains(['/', '?']) {
            return Err(unclear_members(
                "must be a list such as h1,h2,h3, and no URL".to_owned(),
            ));
        }
        let hosts = Config::parse(&self.members)?.hosts;
        Ok(hosts.iter().map(ToString::to_string).collect())
    }
}

impl Embedded {
    /// Returns the configuration for connections to `database`. Reads have the level
    /// [`Fresh`](Consistency::Fresh), so the node of this machine answers them.
    pub fn config(&self, database: &str) -> Config {
        self.config.clone().with_database(database)
    }
}

fn unclear_members(reason: String) -> NodeError {
    NodeError::Config(vec![Complaint {
        option: "members".to_owned(),
        value: String::new(),
        reason,
    }])
}
