//! Read permits: a follower answers reads that miss no commit, without a round trip. PURE.
//!
//! A permit is the follower's counterpart of the leader's lease. While a *holder* has one, the
//! leader commits no entry that the holder has not received.
//!
//! ```text
//! holder B     0 ms  asks for a permit.
//! leader A     1 ms  has its lease, and grants the permit. The grant binds A until 113 ms.
//! holder B     2 ms  has the permit until 100 ms. B asks again at 30 ms.
//! leader A    10 ms  proposes entry 8. C stores the entry, so a majority has it. A waits for B.
//! holder B    11 ms  receives entry 8, and reports that before its sync. The entry is *in doubt*.
//! leader A    12 ms  commits entry 8, and tells B.
//! ```
//!
//! A read on B at 11 ms cannot know whether entry 8 is committed. So the read waits if the entry
//! would change its result; see `dqlite-store/src/doubt`.
//!
//! # Invariants
//!
//! 1. **The commit waits, not the reply.** Nobody sees an entry that a holder lacks, so no read
//!    goes back in time. A permit can only delay a commit: the leader's raft gets the answers of
//!    its followers late, and never an answer that nobody has sent.
//! 2. **A permit ends before its grant.** The holder counts from its request, and the leader a
//!    ninth more from the arrival of that request. Each read compares the end with the clock.
//! 3. **The leader grants under its own lease,** so it has committed an entry of its term. A grant
//!    names the end of the leader's log, and counts once the holder has received that entry. A
//!    grant also names its request, so a late one cannot renew a permit.
//! 4. **An entry is in doubt before it is reported.**
//! 5. **A holder drops its permit** before it says anything in a later term. The holder also drops
//!    the permit when it stands, receives a snapshot, or takes no entries.
//! 6. **A new leader inherits the grants of its predecessors.** It commits nothing until each
//!    member that gets the log has answered in the new term, or until a grant's time has passed.
//!    A predecessor that hands over without any grant says so, and spares its successor that wait.
//! 7. **Nothing of an entry in doubt reaches a client,** not even an error.
//!
//! Invariant 6 needs a successor that knows the holders, and knows permits:
//!
//! * The members change only while no grant is in force. Otherwise the leader could remove a holder
//!   that is cut off, and its successor would not wait for that node.
//! * An upstream node inherits nothing. So the leader grants nothing while such a node votes. A
//!   silent voter may return with any version, so the leader's lease must then outlast the grant.
//!
//! [`holder`] is the follower's side, and [`grantor`] the leader's. [`conduct`] keeps a slow member
//! from holding the cluster back. `driver/read_permit.rs` acts on their decisions.

pub(crate) mod conduct;
pub(crate) mod grantor;
pub(crate) mod holder;
pub(crate) mod message;

use std::time::Duration;

/// How long a permit lasts after its request, on the holder's clock.
pub(crate) const PERMIT_TIME: Duration = Duration::from_millis(100);
/// How long a grant binds the leader after the arrival of its request, on the leader's clock.
pub(crate) const GRANT_TIME: Duration = Duration::from_millis(112);

/// What the read permits of other members cost this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PermitStatistics {
    /// The ids of the members whose grants are in force.
    pub holders: Vec<u64>,
    /// How often a majority has stored an entry, and its commit has waited for a holder.
    pub commit_waits: u64,
    /// The time of those waits.
    pub commit_wait_time: Duration,
}
