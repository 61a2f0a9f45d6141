//! The stop of a node: the request, and how its time is divided.

use std::time::Duration;

use dqlite_control::State;
use tokio::sync::mpsc;

use super::commands::CommandHandler;
use crate::command::{Bye, Command};
use crate::status::node_state::NodeState;

/// What a handover leaves for the later steps, unless that is more than half of the stop.
const TIME_AFTER_HANDOVER: Duration = Duration::from_secs(5);

/// The timeouts of the steps of a stop.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StopPlan {
    pub(crate) handover: Option<Duration>,
    pub(crate) drain: Duration,
    pub(crate) raft: Duration,
    /// For the whole stop.
    pub(crate) total: Duration,
}

impl StopPlan {
    /// Waits for a stop while the node has no cluster yet.
    pub(crate) async fn asked(
        commands: &mut mpsc::Receiver<Command>,
        handler: &CommandHandler,
    ) -> Self {
        loop {
            let Some(command) = commands.recv().await else {
                return Self::orphaned();
            };
            match handler.answer(command) {
                Some(Command::Stop {
                    n,
                    handover,
                    deadline,
                }) => {
                    handler.acknowledge(n);
                    return Self::within(handover, deadline);
                }
                Some(Command::Orphaned) => return Self::orphaned(),
                Some(
                    Command::Handover { n, .. }
                    | Command::Leave { n, .. }
                    | Command::StepBack { n, .. },
                ) => {
                    handler.refuse(n, "not_running", "the node has no cluster yet");
                }
                Some(Command::Status { n }) => handler.reply(n, handler.status(None).to_json()),
                // All other commands were answered.
                Some(_) | None => {}
            }
        }
    }

    /// Divides the time between the handover, the draining of connections, and raft.
    pub(crate) fn within(handover: bool, deadline: Duration) -> Self {
        let for_handover = deadline.saturating_sub(TIME_AFTER_HANDOVER);
        Self {
            handover: handover.then_some(for_handover.max(deadline / 2)),
            drain: (deadline / 8).min(Duration::from_secs(1)),
            raft: (deadline / 4).min(Duration::from_secs(2)),
            total: deadline,
        }
    }

    /// How long a node follows its successor before it stops.
    ///
    /// Followers do not talk to each other. Until their streams are open, the new leader needs the
    /// old one for its majority.
    pub(crate) fn time_as_follower(self, heartbeat: Duration) -> Duration {
        (heartbeat * 3).min(self.drain / 2)
    }

    /// How long a node can still wait for transactions or readers, after `elapsed`.
    pub(crate) fn spare_time(self, elapsed: Duration) -> Duration {
        self.total.saturating_sub(elapsed + self.drain + self.raft)
    }

    /// How long the last checkpoint can take, after `elapsed`. The drain may have used all its
    /// time, so the checkpoint shares that of raft.
    pub(crate) fn time_for_checkpoint(self, elapsed: Duration) -> Duration {
        self.total.saturating_sub(elapsed + self.raft / 2)
    }

    /// The result of a stop before raft was started.
    pub(crate) fn early(state: &NodeState) -> Bye {
        state.enter(
            State::Draining,
            "stopped before it had a cluster",
            Vec::new(),
        );
        Bye {
            handed_over: false,
            leader: None,
            drained: 0,
            took: Duration::ZERO,
            left: false,
        }
    }

    /// The stop of a node that is no longer a member and has nothing to transfer.
    pub(crate) fn left() -> Self {
        Self {
            handover: None,
            ..Self::orphaned()
        }
    }

    /// The stop after the application has ended. It takes less than three seconds in total.
    pub(crate) fn orphaned() -> Self {
        Self {
            handover: Some(Duration::from_secs(1)),
            drain: Duration::from_millis(250),
            raft: Duration::from_secs(1),
            total: Duration::from_millis(2750),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_steps_fit_the_deadline_on_a_slow_network() {
        let within = |deadline| (StopPlan::within(true, deadline), deadline);
        for (plan, deadline) in [
            within(Duration::from_millis(100)),
            within(Duration::from_secs(10)),
            within(Duration::from_secs(15)),
            (StopPlan::orphaned(), Duration::from_secs(3)),
        ] {
            let follows = plan.time_as_follower(Duration::from_secs(5));
            assert!(plan.handover.unwrap() + follows + plan.drain + plan.raft < deadline);
        }
    }
}
