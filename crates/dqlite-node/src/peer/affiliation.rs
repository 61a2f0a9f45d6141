//! The cluster to which this node belongs, and whether its peers agree.

use std::collections::BTreeSet;

use dqlite_log::CommitHistory;
use dqlite_raft::Peer;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::cluster_id::ClusterId;
use super::introduction::Introduction;

/// More callers than this are not asked in one round.
const MAX_CALLERS: usize = 16;

/// Whether this node may serve clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It could lead alone, and has not asked its peers yet.
    Unchecked,
    /// No peer that has answered says otherwise.
    Sound,
    /// Its peers are in another cluster, or their entries do not reach it. This may end.
    Apart(String),
    /// Its own cluster has gone on without it, although it leads. This never ends.
    OldCopy(String),
}

#[derive(Debug)]
pub(crate) struct Affiliation {
    cluster: watch::Sender<Option<ClusterId>>,
    standing: watch::Sender<Standing>,
    /// The addresses of nodes that count this one as a member, and that it has refused.
    callers: Mutex<BTreeSet<String>>,
}

impl Standing {
    /// Why the node refuses clients. While it is unchecked, they wait.
    pub(crate) fn refusal(&self) -> Option<&str> {
        match self {
            Self::Unchecked | Self::Sound => None,
            Self::Apart(why) | Self::OldCopy(why) => Some(why),
        }
    }
}

impl Affiliation {
    pub(crate) fn new(cluster: Option<ClusterId>) -> Self {
        Self {
            cluster: watch::Sender::new(cluster),
            standing: watch::Sender::new(Standing::Unchecked),
            callers: Mutex::default(),
        }
    }

    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        *self.cluster.borrow()
    }

    pub(crate) fn set_cluster(&self, id: ClusterId) {
        self.cluster.send_replace(Some(id));
    }

    /// What the node `own` says when it opens a stream to the member `recipient`.
    pub(crate) fn introduction(&self, own: &Peer, recipient: u64) -> Introduction {
        Introduction {
            sender: own.clone(),
            recipient: Some(recipient),
            cluster: self.cluster(),
            has_answered: false,
            history: CommitHistory::default(),
        }
    }

    /// Waits until the id of the cluster is known.
    pub(crate) async fn identified(&self) {
        // It cannot fail while this value has the sender.
        let _ = self.cluster.subscribe().wait_for(Option::is_some).await;
    }

    pub(crate) fn standing(&self) -> Standing {
        self.standing.borrow().clone()
    }

    pub(crate) fn is_sound(&self) -> bool {
        *self.standing.borrow() == Standing::Sound
    }

    pub(crate) fn set_standing(&self, standing: Standing) {
        self.standing.send_replace(standing);
    }

    /// Waits until the standing is another one than this, and returns it.
    pub(crate) async fn standing_after(&self, known: &Standing) -> Standing {
        // It cannot fail while this value has the sender.
        let _ = self.standing.subscribe().wait_for(|it| it != known).await;
        self.standing()
    }

    /// Waits for the first comparison with the peers, which has a timeout.
    pub(crate) async fn checked(&self) -> Standing {
        self.standing_after(&Standing::Unchecked).await
    }

    pub(crate) fn note_caller(&self, address: &str) {
        let mut callers = self.callers.lock();
        if callers.len() < MAX_CALLERS {
            callers.insert(address.to_owned());
        }
    }

    pub(crate) fn take_callers(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.callers.lock())
    }
}
