//! Read levels: which node answers a read, and which writes it sees.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use crate::discovery::cache::LeaderCache;

/// Which node answers a read, and which writes it sees.
///
/// ```
/// use dqlite_client::{Config, Consistency};
///
/// let config = Config::parse("dqlite://h1:9001/app?consistency=linearizable")?;
/// assert_eq!(config.consistency(), Consistency::Linearizable);
/// # Ok::<(), dqlite_client::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Consistency {
    /// The leader answers. Our nodes do so only while they hold the lease, so the read sees every
    /// acknowledged write unless clocks drift. An upstream leader that was replaced and does not
    /// know it yet can answer with older data.
    #[default]
    Leader,
    /// The leader answers, after a majority has confirmed that it leads. Each statement sees every
    /// write that was acknowledged before the call, or before its transaction began.
    ///
    /// The confirmation takes one round of replication and no lock. With a server that knows no
    /// barriers, it is a write to the table `_dqlite_fence`, which is created when needed. If the
    /// confirmation fails, the statement has not run. A transaction needs only one confirmation,
    /// unless it starts with the SQL statement `BEGIN`.
    Linearizable,
    /// Any node answers from its own memory, also without a leader: the one of this machine if it
    /// is available, else the first that answers. The read sees the writes that were made with
    /// clones of the same configuration, and may miss newer ones of others. Writes are refused.
    Local,
    /// The node of this machine answers reads, and the leader runs writes. A read sees every write
    /// that was acknowledged before the call, as at the level `Leader`.
    ///
    /// A deferred or concurrent transaction stays on this machine until its first write. The leader
    /// answers whenever the node of this machine cannot.
    Fresh,
}

impl Consistency {
    /// All levels.
    pub const ALL: [Self; 4] = [Self::Leader, Self::Linearizable, Self::Local, Self::Fresh];

    /// The name in URLs and environment variables.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Linearizable => "linearizable",
            Self::Local => "local",
            Self::Fresh => "fresh",
        }
    }
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Consistency {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|level| level.name() == text);
        found.ok_or_else(|| {
            let known = Self::ALL.map(Self::name).join(", ");
            format!("consistency must be one of {known}, got {text:?}")
        })
    }
}

/// The read level of a configuration.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadLevel {
    pub(crate) consistency: Consistency,
    /// How old the answer to a local read may be.
    pub(crate) max_staleness: Option<Duration>,
    /// The leader answers local reads if no node can.
    pub(crate) leader_fallback: bool,
    /// True for sessions with the leader that stand in for local ones.
    pub(crate) is_read_only: bool,
    /// True for the sessions with the near node of a connection at the level `fresh`.
    pub(crate) is_near: bool,
    /// The known leader, while the configuration itself remembers a node for local reads.
    pub(crate) leader_cache: Option<Arc<LeaderCache>>,
}
