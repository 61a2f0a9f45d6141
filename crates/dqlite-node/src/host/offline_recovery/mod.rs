//! Makes a cluster of one node from the data directories that are left after a majority was lost.
//!
//! ```text
//! inspect all directories ─► plan: the most advanced one, and what may be missing
//!                              └─► apply: copy it ─► replace the members in the copy
//!                                         ─► start it twice ─► exchange it with the original
//! ```
//!
//! The node gets a new id. So a lost node that comes back with its old data is no member, and the
//! new cluster accepts nothing from it. The first start ends with an entry of a new term, which
//! makes the recovered log the most advanced one. The second start proves that the files which the
//! first start has left give the same databases.

mod apply;
mod exchange;
mod plan;
mod trial;

pub(super) use apply::new_identity;
pub use apply::{Outcome, SetAside, apply, prepare_to_join};
pub use plan::{PlanError, RecoveryPlan, plan};
