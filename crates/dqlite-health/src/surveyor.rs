//! Asks all nodes of a cluster, leader or not, and lets the leader prove that it can commit.

use std::collections::BTreeSet;
use std::time::Duration;

use dqlite_control::status::Raft;
use dqlite_proto::{NodeInfo, Role};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::diagnosis::{Diagnosis, Verdict, diagnose};
use super::survey::{Answer, Commit, Silence, Survey};
use dqlite_control::address::canonical;

const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after a commit in which a member must store the entry, or count as behind.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const FIRST_CATCH_UP_PAUSE: Duration = Duration::from_millis(20);
/// An idle cluster is not made to commit more often than this. Entries lead to snapshots.
const PROOF_LIFETIME: Duration = Duration::from_secs(30);
const SECOND_LOOK_DELAY: Duration = Duration::from_millis(300);
/// Answers name further nodes. No more than these are asked.
const MAX_NODES: usize = 1024;

/// Surveys one cluster, again and again. It remembers the members, so its first addresses may go.
#[derive(Debug)]
pub struct Surveyor<Ask> {
    ask: Ask,
    seeds: BTreeSet<String>,
    members: Vec<NodeInfo>,
    proof: Option<Proof>,
}

/// The last commit that was seen.
#[derive(Clone, Copy, Debug)]
struct Proof {
    term: u64,
    index: u64,
    at: Instant,
}

impl<Ask, Asked> Surveyor<Ask>
where
    Ask: Fn(String, Duration) -> Asked,
    Asked: Future<Output = Result<Answer, Silence>> + Send + 'static,
{
    /// Begins with the nodes at `seeds`. `ask` gets a canonical address and the commit timeout for
    /// STATUS. It must have a timeout, and request the view after the status.
    pub fn new<'a>(seeds: impl IntoIterator<Item = &'a str>, ask: Ask) -> Self {
        Self {
            ask,
            seeds: seeds.into_iter().map(canonical).collect(),
            members: Vec::new(),
            proof: None,
        }
    }

    /// Replaces the remembered members, unless the list is empty.
    pub fn remember(&mut self, members: &[NodeInfo]) {
        if !members.is_empty() {
            members.clone_into(&mut self.members);
            self.members
                .sort_by(|a, b| (a.role, &a.address).cmp(&(b.role, &b.address)));
        }
    }

    /// Asks the known nodes, and all that they name. This changes nothing in the cluster.
    pub async fn look(&mut self) -> Survey {
        let mut survey = Survey::default();
        let mut next = self.with_seeds(&self.members);
        while !next.is_empty() {
            self.ask_all(&mut survey, next, Duration::ZERO).await;
            let named = addresses(survey.answering().flat_map(Answer::members));
            let new = named.filter(|address| !survey.answers.contains_key(address));
            next = new
                .take(MAX_NODES.saturating_sub(survey.answers.len()))
                .collect();
        }
        let leaders = survey.leaders();
        if let Some((_, leader)) = leaders.first() {
            self.remember(leader.members());
            // An outdated list may have named an address that belongs to another cluster by now.
            let current = self.with_seeds(leaders.iter().flat_map(|(_, it)| it.members()));
            survey
                .answers
                .retain(|address, _| current.contains(address));
        } else if self.members.is_empty() {
            let listing = survey.answering().filter(|it| !it.members().is_empty());
            let newest = listing.max_by_key(|it| it.raft().map(|raft| (raft.term, raft.stored)));
            self.remember(newest.map_or(&[], Answer::members));
        }
        survey.members.clone_from(&self.members);
        survey
    }

    /// Also lets the leader commit, and gives the members time to store that entry.
    pub async fn examine(&mut self) -> (Survey, Diagnosis) {
        let first = self.examine_once().await;
        // The nodes answer at different times, so a change of the leader can look like these.
        let doubtful = [Verdict::TwoClusters, Verdict::NoLeader, Verdict::Unknown];
        if !doubtful.contains(&first.1.verdict) {
            return first;
        }
        sleep(SECOND_LOOK_DELAY).await;
        self.examine_once().await
    }

    async fn examine_once(&mut self) -> (Survey, Diagnosis) {
        let mut survey = self.look().await;
        survey.commit = self.commit(&mut survey).await;
        if let Some(index) = survey.commit.as_ref().map(|commit| commit.index) {
            self.await_members(&mut survey, index).await;
        }
        let diagnosis = diagnose(&survey);
        (survey, diagnosis)
    }

    /// Lets the leader commit an empty entry, unless it is known to commit.
    async fn commit(&mut self, survey: &mut Survey) -> Option<Commit> {
        let leader = survey.leader()?;
        let (raft, address) = (leader.raft()?, leader.address.clone());
        let voters = survey.members.iter().filter(|it| it.role == Role::Voter);
        let answering = voters
            .clone()
            .filter(|it| survey.answer(&it.address).is_ok());
        let has_majority = answering.count() > voters.count() / 2;
        let proof = self.proof.filter(|_| has_majority);
        self.proof = proof.and_then(|it| it.renewed(raft, Instant::now()));
        if let Some(Proof { term, index, .. }) = self.proof {
            let error = None;
            return Some(Commit { term, index, error });
        }
        let dialled = dialled(survey, |node| node.is_at(&address)).pop_first()?;
        self.ask_all(survey, [dialled.clone()].into(), COMMIT_TIMEOUT)
            .await;
        let report = survey
            .answers
            .get(&dialled)?
            .as_ref()
            .ok()?
            .report
            .as_ref()?;
        let (raft, error) = (report.raft?, report.commit.clone()?.error);
        // After a failure, the members that lack the leader's last entry are the reason.
        let index = match error {
            None => raft.committed,
            Some(_) => raft.committed.max(raft.stored),
        };
        let (term, at) = (raft.term, Instant::now());
        self.proof = error.is_none().then_some(Proof { term, index, at });
        Some(Commit { term, index, error })
    }

    /// Asks the members that lack this entry again, until they have it or their time is over.
    async fn await_members(&self, survey: &mut Survey, index: u64) {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        let mut pause = Duration::ZERO;
        loop {
            let behind = dialled(survey, |node| {
                let follows = |it: &NodeInfo| it.role != Role::Spare && node.is_at(&it.address);
                let lacks_it = node.raft().is_some_and(|raft| raft.stored < index);
                lacks_it && survey.members.iter().any(follows)
            });
            let left = deadline.saturating_duration_since(Instant::now());
            if behind.is_empty() || left.is_zero() {
                return;
            }
            sleep(pause.min(left)).await;
            pause = FIRST_CATCH_UP_PAUSE.max(pause * 2);
            self.ask_all(survey, behind, Duration::ZERO).await;
        }
    }

    /// Asks these addresses at the same time, and replaces their earlier answers.
    async fn ask_all(&self, survey: &mut Survey, all: BTreeSet<String>, commit_timeout: Duration) {
        let mut tasks = JoinSet::new();
        for address in all {
            let asked = (self.ask)(address.clone(), commit_timeout);
            tasks.spawn(async move { (address, asked.await) });
        }
        survey.answers.extend(tasks.join_all().await);
    }

    fn with_seeds<'m>(&self, members: impl IntoIterator<Item = &'m NodeInfo>) -> BTreeSet<String> {
        addresses(members)
            .chain(self.seeds.iter().cloned())
            .collect()
    }
}

impl Proof {
    /// What this still proves when the leader reports `raft`. The commits of others count, too.
    fn renewed(self, raft: Raft, now: Instant) -> Option<Self> {
        if raft.term != self.term {
            return None;
        }
        let is_recent = now - self.at < PROOF_LIFETIME;
        if raft.committed > self.index {
            let index = raft.committed;
            return is_recent.then_some(Self {
                index,
                at: now,
                ..self
            });
        }
        let is_idle = raft.stored <= raft.committed;
        (is_idle && is_recent).then_some(self)
    }
}

fn addresses<'m>(members: impl IntoIterator<Item = &'m NodeInfo>) -> impl Iterator<Item = String> {
    members.into_iter().map(|member| canonical(&member.address))
}

/// The addresses from which such answers came.
fn dialled(survey: &Survey, is_wanted: impl Fn(&Answer) -> bool) -> BTreeSet<String> {
    let answers = survey.answers.iter();
    let wanted = answers.filter(|(_, answer)| answer.as_ref().is_ok_and(&is_wanted));
    wanted.map(|(address, _)| address.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_ends_with_its_time_its_term_and_an_entry_that_waits() {
        let at = Instant::now();
        let proof = Proof {
            term: 2,
            index: 7,
            at,
        };
        // Seconds later, the leader's term and positions, and the second of what is still proved.
        for (later, term, committed, stored, proved) in [
            (20, 2, 7, 7, Some(0)),
            (20, 2, 9, 10, Some(20)),
            (1, 2, 7, 8, None),
            (1, 3, 8, 8, None),
            (40, 2, 7, 7, None),
            (40, 2, 9, 9, None),
        ] {
            let raft = Raft {
                term,
                committed,
                applied: committed,
                stored,
                ..Raft::default()
            };
            let renewed = proof.renewed(raft, at + Duration::from_secs(later));
            assert_eq!(
                renewed.map(|it| (it.at - at).as_secs()),
                proved,
                "{later} {raft:?}"
            );
        }
    }
}
