//! A simulated machine: its clock, its disk, and the process that may run on it.

use std::fmt;
use std::time::{Duration, Instant};

use dqlite_log::Directory as _;
use dqlite_proto::{NodeInfo, Role};
use dqlite_raft::Status;

use super::disk::Disk;
use super::process::Process;
use crate::storage::raft_log::node_info;

pub(super) struct Server {
    pub(super) address: String,
    pub(super) duty: Duty,
    pub(super) is_on: bool,
    /// True while nothing starts it.
    pub(super) is_kept_off: bool,
    /// The id in its data directory.
    pub(super) id: Option<u64>,
    pub(super) disk: Disk,
    /// `None` while the server is off, or has no id yet.
    pub(super) process: Option<Process>,
    /// Changes with each start and end of the process.
    pub(super) starts: u64,
    pub(super) stalls: Stalls,
    origin: Instant,
    pub(super) clock_rate: f64,
}

/// What the operator wants of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Duty {
    Unused,
    Member,
    Leaving,
}

/// Until when each part stands still.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stalls {
    pub(super) process: Duration,
    pub(super) raft: Duration,
    /// Raft's thread waits for the sync of a term or a vote.
    pub(super) vote: Duration,
    pub(super) disk: Duration,
}

impl Stalls {
    pub(super) fn raft_until(self) -> Duration {
        self.delayed_until().max(self.raft)
    }

    /// Until when raft's thread stands still for another reason than its own work.
    pub(super) fn delayed_until(self) -> Duration {
        self.process.max(self.vote)
    }
}

impl Server {
    pub(super) fn new(number: usize, origin: Instant, clock_rate: f64, disk: Disk) -> Self {
        Self {
            address: format!("server{number}:1"),
            duty: Duty::Unused,
            is_on: false,
            is_kept_off: false,
            id: None,
            disk,
            process: None,
            starts: 0,
            stalls: Stalls::default(),
            origin,
            clock_rate,
        }
    }

    /// What its clock shows at this true time.
    pub(super) fn clock(&self, now: Duration) -> Duration {
        now.mul_f64(self.clock_rate)
    }

    pub(super) fn instant(&self, now: Duration) -> Instant {
        self.origin + self.clock(now)
    }

    /// The true time in which its clock advances by at least so much.
    pub(super) fn true_time(&self, time: Duration) -> Duration {
        time.div_f64(self.clock_rate) + Duration::from_micros(1)
    }

    pub(super) fn set_time(&self, now: Duration) {
        if let Some(process) = &self.process {
            process.host.set_time(self.clock(now));
        }
    }

    pub(super) const fn origin(&self) -> Instant {
        self.origin
    }

    pub(super) fn running(&mut self) -> &mut Process {
        self.process.as_mut().expect("steps end with their process")
    }

    pub(super) fn status(&self) -> Status {
        let process = self.process.as_ref();
        process.map_or_default(|it| it.raft.status())
    }

    /// The members in its log.
    pub(super) fn members(&self) -> Vec<NodeInfo> {
        let topologies = self.process.iter().map(|it| it.raft.topology());
        topologies
            .flat_map(|it| it.members)
            .map(node_info)
            .collect()
    }

    pub(super) fn role_among(&self, members: &[NodeInfo]) -> Option<Role> {
        let own = members.iter().find(|member| Some(member.id) == self.id);
        own.map(|member| member.role)
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let roles: Vec<_> = self.members().iter().map(|it| (it.id, it.role)).collect();
        let Status {
            state,
            term,
            applied,
            stored,
            ..
        } = self.status();
        write!(
            f,
            "{} {:?} {:?}: {state:?}, ",
            self.address, self.duty, self.id
        )?;
        write!(f, "term {term}, applied {applied} of {stored}, {roles:?}")?;

        let (Some(process), Some(free)) = (&self.process, self.disk.directory.free_bytes()) else {
            return Ok(());
        };
        let (room, writes) = (
            process.machine.host.space.room(),
            process.raft.disk_writes(),
        );
        write!(f, ", {free} bytes free, {room:?}, {writes:?}, ")?;
        write!(f, "{:?}", self.disk.file_sizes())
    }
}
