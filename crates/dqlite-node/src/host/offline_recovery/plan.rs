//! Decides which directory to recover, and says what may be missing in it. No I/O.

use std::path::{Path, PathBuf};

use dqlite_proto::{NodeInfo, Role};

use crate::config::address::canonical;
use crate::storage::inspection::Inspection;
use crate::storage::raft_log::{Configuration, SharedHistory};

/// The directory to recover, as a position in the list, and what is known about the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryPlan {
    /// The most advanced directory.
    pub chosen: usize,
    /// The members that its log knows.
    pub configuration: Configuration,
    /// The number of voters whose whole log was compared, and has not diverged.
    pub compared: usize,
    /// The voters without a directory in the list.
    pub absent: Vec<NodeInfo>,
    /// The directories with committed entries in whose place the chosen one has others.
    pub diverged: Vec<PathBuf>,
}

/// The reason why these directories cannot be recovered together.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PlanError {
    /// A node uses a directory.
    #[error("{} is in use by {by}: stop that node first", path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
        /// The process.
        by: String,
    },
    /// No directory has data.
    #[error(
        "no data in {}: a spare has none, and neither has a node that never joined",
        list(.0)
    )]
    NoData(Vec<PathBuf>),
    /// The damage of a directory begins with its first entry, and no other directory has data.
    #[error(
        "{} is corrupt, and nothing before the damage is readable; no file was changed. Recover \
         the directory of another member, if there is one. Or move this directory aside, and \
         restore it from a backup or an archive with `dqlite restore --into`",
        .0.display()
    )]
    NothingReadable(PathBuf),
    /// Two directories belong to different clusters, or have used one term for different entries.
    #[error(
        "{} and {} belong to different clusters, or have diverged after a restore of a machine: \
         each has writes that the other lacks. Name only the directory whose data you keep. The \
         other node can then join it with --join, or be recovered separately",
        .0.display(), .1.display()
    )]
    DifferentClusters(PathBuf, PathBuf),
    /// One of the directories was recovered without the other.
    #[error(
        "{} and {} belonged to one cluster, but one of them was recovered before and has gone on \
         alone: decide which data to keep, and name only that directory",
        .0.display(), .1.display()
    )]
    RecoveredBefore(PathBuf, PathBuf),
}

impl RecoveryPlan {
    /// The number of voters in the former cluster.
    pub fn voters(&self) -> usize {
        self.configuration.voters()
    }

    /// True if acknowledged writes may be missing: a majority of voters has them, and perhaps none
    /// of those was compared. Or a directory that has diverged has them.
    pub fn may_miss_writes(&self) -> bool {
        let majority = self.voters() / 2 + 1;
        self.compared + majority <= self.voters() || !self.diverged.is_empty()
    }

    /// True if the nodes of these directories are a majority, which needs no recovery.
    pub fn has_majority(&self) -> bool {
        self.compared > self.voters() / 2
    }
}

/// Chooses the most advanced of these directories.
pub fn plan(directories: &[Inspection]) -> Result<RecoveryPlan, PlanError> {
    for directory in directories {
        if let Some(by) = directory.used_by.clone() {
            let path = directory.path.clone();
            return Err(PlanError::InUse { path, by });
        }
    }
    let with_data = || {
        let all = directories.iter().enumerate();
        all.filter(|(_, directory)| directory.log.end.is_some())
    };
    let advanced = with_data().max_by_key(|(at, directory)| {
        let is_voter = role(directory, &directory.log.configuration) == Some(Role::Voter);
        let first = std::cmp::Reverse(*at);
        (directory.log.end, !directory.is_damaged(), is_voter, first)
    });
    let Some((chosen, best)) = advanced else {
        if let Some(damaged) = directories.iter().find(|directory| directory.is_damaged()) {
            return Err(PlanError::NothingReadable(damaged.path.clone()));
        }
        let paths = directories.iter().map(|directory| directory.path.clone());
        return Err(PlanError::NoData(paths.collect()));
    };

    let mut diverged = Vec::new();
    for (_, other) in with_data().filter(|(at, _)| *at != chosen) {
        compare(best, other)?;
        if best.log.replaces_commits_of(&other.log) {
            diverged.push(other.path.clone());
        }
    }

    // A voter that has diverged would not follow the chosen one, so it makes no majority with it.
    let configuration = best.log.configuration.clone();
    let is_whole_voter = |directory: &&Inspection| {
        role(directory, &configuration) == Some(Role::Voter) && !directory.log.cut
    };
    let compared = with_data()
        .map(|(_, directory)| directory)
        .filter(is_whole_voter)
        .filter(|directory| !diverged.contains(&directory.path))
        .count();
    let is_here = |member: &NodeInfo| directories.iter().any(|directory| own(directory, member));
    let absent = configuration
        .members
        .iter()
        .filter(|member| member.role == Role::Voter && !is_here(member));
    Ok(RecoveryPlan {
        chosen,
        compared,
        absent: absent.cloned().collect(),
        diverged,
        configuration,
    })
}

/// Refuses directories that do not belong together.
fn compare(best: &Inspection, other: &Inspection) -> Result<(), PlanError> {
    let paths = || (best.path.clone(), other.path.clone());
    let knows = |one: &Inspection, two: &Inspection| role(two, &one.log.configuration).is_some();
    let is_listed = knows(best, other) || knows(other, best);
    match (best.log.shared_history(&other.log), is_listed) {
        (SharedHistory::Equal | SharedHistory::Unknown, true) => Ok(()),
        (SharedHistory::Equal, false) => {
            let (best, other) = paths();
            Err(PlanError::RecoveredBefore(best, other))
        }
        (SharedHistory::Different, _) | (SharedHistory::Unknown, false) => {
            let (best, other) = paths();
            Err(PlanError::DifferentClusters(best, other))
        }
    }
}

/// The role of a directory's node in this configuration.
fn role(directory: &Inspection, configuration: &Configuration) -> Option<Role> {
    let mut members = configuration.members.iter();
    members
        .find(|member| own(directory, member))
        .map(|member| member.role)
}

fn own(directory: &Inspection, member: &NodeInfo) -> bool {
    let info = directory.contents.info.as_ref();
    info.is_some_and(|info| {
        info.id == member.id && canonical(&info.address) == canonical(&member.address)
    })
}

fn list(paths: &[PathBuf]) -> String {
    let names = paths.iter().map(|path| Path::display(path).to_string());
    names.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use crate::storage::data_dir::DirectoryContents;
    use crate::storage::info_yaml::StoredIdentity;
    use crate::storage::raft_log::{Position, RaftLog};

    use super::*;

    /// The directory of voter `id` in a cluster of `voters`, with entries up to `end`.
    fn directory(id: u64, voters: u64, (term, index): (u64, u64), cluster: u64) -> Inspection {
        let member = |id| NodeInfo {
            id,
            address: format!("h{id}:1"),
            role: Role::Voter,
        };
        Inspection {
            path: format!("n{id}").into(),
            used_by: None,
            contents: DirectoryContents {
                info: Some(StoredIdentity {
                    id,
                    address: format!("h{id}:1"),
                }),
                ..DirectoryContents::default()
            },
            log: RaftLog {
                end: (index > 0).then_some(Position { term, index }),
                configuration: Configuration {
                    index: 1,
                    members: (1..=voters).map(member).collect(),
                },
                history: (1..=index).map(|index| (index, (1, cluster))).collect(),
                ..RaftLog::default()
            },
            bytes: 0,
            free_bytes: 0,
            findings: Vec::new(),
            unchecked: Vec::new(),
            kept_damaged: Vec::new(),
            damaged_slots: [].into(),
        }
    }

    #[test]
    fn most_advanced_directory_is_chosen() {
        for (ends, wanted) in [
            ([(2, 9), (2, 11)], 1),
            ([(3, 9), (2, 11)], 0),
            ([(2, 9), (2, 9)], 0),
        ] {
            let directories = [directory(1, 5, ends[0], 7), directory(2, 5, ends[1], 7)];
            assert_eq!(plan(&directories).unwrap().chosen, wanted, "{ends:?}");
        }
    }

    #[test]
    fn missing_writes_depend_on_the_number_of_compared_voters() {
        for (voters, compared, may_miss, majority) in [
            (1, 1, false, true),
            (3, 1, true, false),
            (3, 2, false, true),
            (4, 2, false, false),
            (5, 2, true, false),
            (5, 3, false, true),
        ] {
            let directories: Vec<_> = (1..=compared)
                .map(|id| directory(id, voters, (2, 9), 7))
                .collect();
            let plan = plan(&directories).unwrap();
            assert_eq!(plan.may_miss_writes(), may_miss, "{compared} of {voters}");
            assert_eq!(plan.has_majority(), majority, "{compared} of {voters}");
            assert_eq!(plan.absent.len() as u64, voters - compared);
        }
    }

    #[test]
    fn directories_that_do_not_belong_together_are_refused() {
        let one = directory(1, 3, (2, 9), 7);
        let foreign = directory(2, 3, (2, 9), 8);
        let error = plan(&[one.clone(), foreign]).unwrap_err();
        assert!(matches!(error, PlanError::DifferentClusters(..)), "{error}");
        let mut recovered = directory(9, 3, (3, 12), 7);
        recovered.log.configuration.members.clear();
        let mut old = one.clone();
        old.log.configuration.members.truncate(2);
        let error = plan(&[old, recovered]).unwrap_err();
        assert!(matches!(error, PlanError::RecoveredBefore(..)), "{error}");
        let error = plan(&[directory(1, 3, (0, 0), 7)]).unwrap_err();
        assert_eq!(error, PlanError::NoData(vec!["n1".into()]));
        let used = Inspection {
            used_by: Some("pid 5".to_owned()),
            ..one
        };
        let error = plan(&[used]).unwrap_err();
        assert!(error.to_string().contains("in use by pid 5"), "{error}");
    }
}
