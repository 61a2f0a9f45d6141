//! What a survey means, and what to do. PURE.
//!
//! A node that does not answer the caller may still serve others. So silence alone proves nothing:
//! only a member can tell that there is no leader, and recovery is mentioned only if the voters
//! that may be running are no majority.

use std::collections::BTreeMap;

use dqlite_control::State;
use dqlite_control::status::Status;
use dqlite_proto::{NodeInfo, Role};

use super::credentials::{expiry_warnings, revocation_faults, unchecked_revocations};
use super::member::MemberHealth;
use super::survey::{Answer, Silence, SilenceKind, Survey};
use dqlite_control::address::canonical;

/// With fewer voters, the loss of one ends all commits.
const VOTERS_FOR_FAILOVER: usize = 3;
/// A node that has just started may find the leader within this time.
const LEADER_SEARCH_S: f64 = 2.0;

/// The state of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    /// The state in one or two words.
    pub verdict: Verdict,
    /// The facts, and what to do.
    pub advice: String,
    /// Whether the cluster commits; `None` if that was neither proved nor disproved.
    pub can_commit: Option<bool>,
    /// How many more voters it can lose, whichever they are; `None` if that is unknown.
    pub failure_tolerance: Option<usize>,
}

/// The states of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// It commits, and has all the redundancy that its size and its options allow.
    Healthy,
    /// It commits, and a member has a problem or too few members vote.
    Degraded,
    /// There is a leader, and its commit has failed.
    CannotCommit,
    /// Nobody leads, and an election may change that.
    NoLeader,
    /// Nobody leads, and no majority of the voters answers.
    NoQuorum,
    /// The nodes belong to different clusters.
    TwoClusters,
    /// The nodes that answer have no cluster yet.
    Forming,
    /// No node answers.
    Unreachable,
    /// The nodes that could tell do not answer the caller.
    Unknown,
}

impl Verdict {
    /// The words that commands print.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::CannotCommit => "cannot commit",
            Self::NoLeader => "no leader",
            Self::NoQuorum => "no quorum",
            Self::TwoClusters => "two clusters",
            Self::Forming => "forming",
            Self::Unreachable => "unreachable",
            Self::Unknown => "unknown",
        }
    }
}

impl Diagnosis {
    /// A verdict about a cluster that does not commit.
    fn stopped(verdict: Verdict, advice: String) -> Self {
        Self {
            verdict,
            advice,
            can_commit: Some(false),
            failure_tolerance: Some(0),
        }
    }

    /// A verdict that does not say whether the cluster commits.
    fn open(verdict: Verdict, advice: String) -> Self {
        Self {
            verdict,
            advice,
            can_commit: None,
            failure_tolerance: None,
        }
    }
}

/// Decides what the answers mean.
pub fn diagnose(survey: &Survey) -> Diagnosis {
    if survey.answering().next().is_none() {
        return unreachable(survey);
    }
    if let Some((one, other)) = different_clusters(survey) {
        let advice = format!(
            "{} and {} belong to different clusters. If they should be one, stop the nodes of the \
             wrong one now: each keeps its own writes",
            one.address, other.address
        );
        return Diagnosis::open(Verdict::TwoClusters, advice);
    }
    let members = MemberHealth::all(survey);
    match survey.leader() {
        Some(leader) => with_leader(survey, leader, &members),
        None if members.is_empty() => {
            let advice =
                "the reachable nodes have no cluster yet: start the other nodes of their list";
            Diagnosis::stopped(Verdict::Forming, advice.to_owned())
        }
        None => behind_silence(survey).unwrap_or_else(|| without_leader(&members)),
    }
}

fn unreachable(survey: &Survey) -> Diagnosis {
    let mut silences = survey.answers.values().filter_map(|it| it.as_ref().err());
    let advice = match silences.find(|silence| silence.kind == SilenceKind::Refusing) {
        Some(silence) => format!(
            "a node runs and refuses this connection, so the cluster may be sound: {}",
            silence.reason
        ),
        None => {
            "no node is reachable from here: check the addresses, and that the nodes run".to_owned()
        }
    };
    Diagnosis::open(Verdict::Unreachable, advice)
}

/// Two nodes that cannot be of one cluster.
fn different_clusters(survey: &Survey) -> Option<(&Answer, &Answer)> {
    survey.answering().enumerate().find_map(|(at, one)| {
        let mut others = survey.answering().skip(at + 1);
        Some((one, others.find(|other| are_apart(one, other))?))
    })
}

/// Upstream nodes have no id of the cluster, and the first nodes of all clusters have the same id.
fn are_apart(one: &Answer, other: &Answer) -> bool {
    let (ours, theirs) = (one.members(), other.members());
    if ours.is_empty() || theirs.is_empty() || one.is_at(&other.address) {
        return false;
    }
    let is_shared = |member: &NodeInfo| {
        let is_same = |it: &NodeInfo| it.id == member.id && it.address == member.address;
        theirs.iter().any(is_same)
    };
    // A deposed leader that has not noticed it yet still agrees with its successor on the members.
    let agree = ours.len() == theirs.len() && ours.iter().all(|member| theirs.contains(member));
    one.has_other_cluster_id(other)
        || !ours.iter().any(is_shared)
        || one.leads() && other.leads() && !agree
}

fn with_leader(survey: &Survey, leader: &Answer, members: &[MemberHealth<'_>]) -> Diagnosis {
    let problems = problems(members);
    let can_commit = match survey.commit().map(|commit| &commit.error) {
        Some(None) => Some(true),
        Some(Some(error)) => {
            let failure = vec![format!("{} leads, but: {error}", leader.address)];
            let shortages = warnings(members, |report| &report.shortages);
            let advice = [failure, problems, shortages].concat().join("; ");
            return Diagnosis::stopped(Verdict::CannotCommit, advice);
        }
        None if leader.report.is_none() => None,
        None => return Diagnosis::open(Verdict::Unknown, "the leader is changing".to_owned()),
    };
    let outsiders = outsiders(survey);
    let nodes = members.len() + outsiders.len();
    let mut faults: Vec<String> = strays(survey, leader).collect();
    faults.extend(too_few_voters(leader, members, nodes));
    faults.extend(revocation_faults(members));
    // A leader has a majority. If the caller sees none, the silent voters are not all dead.
    let is_blind = voters(members).filter(|it| it.answer.is_ok()).count() < majority(members);
    let is_hidden =
        |member: &MemberHealth<'_>| is_refusing(member) || is_blind && member.answer.is_err();
    let is_faulty = |member: &MemberHealth<'_>| member.problem().is_some() && !is_hidden(member);
    let verdict = if !faults.is_empty() || members.iter().any(is_faulty) {
        Verdict::Degraded
    } else if problems.is_empty() {
        Verdict::Healthy
    } else {
        Verdict::Unknown
    };
    let failure_tolerance = (!voters(members).any(is_hidden)).then(|| failure_tolerance(members));
    let mut advice = [
        vec![summary(can_commit, failure_tolerance)],
        problems,
        faults,
    ]
    .concat();
    if verdict == Verdict::Healthy && failure_tolerance == Some(0) {
        advice.push("failover takes three voters".to_owned());
    }
    advice.extend(too_few_fixed(members));
    advice.extend(unchecked(members));
    advice.extend(unchecked_revocations(members));
    advice.extend(expiry_warnings(members));
    // Old and new programs disagree during each deployment, and a shortage is named for minutes
    // after its end. So neither makes a cluster degraded.
    advice.extend(warnings(members, |report| &report.settings_warnings));
    advice.extend(warnings(members, |report| &report.shortages));
    let outside = outsiders.join(" or ");
    advice.extend((!outside.is_empty()).then(|| format!("no member has the address {outside}")));
    Diagnosis {
        verdict,
        advice: advice.join("; "),
        can_commit,
        failure_tolerance,
    }
}

/// A single node and a pair are taken as deliberate, unless the caller expects more nodes.
fn too_few_voters(leader: &Answer, members: &[MemberHealth<'_>], nodes: usize) -> Option<String> {
    let voters = voters(members).count();
    let wanted = leader.raft().map_or(nodes, |raft| raft.wanted_voters);
    (voters < VOTERS_FOR_FAILOVER && nodes.min(wanted) >= VOTERS_FOR_FAILOVER)
        .then(|| format!("only {voters} of {nodes} nodes can vote"))
}

/// Elastic members make a cluster look safe, but an orchestrator may delete them all at once.
fn too_few_fixed(members: &[MemberHealth<'_>]) -> Option<String> {
    let is_elastic = |member: &&MemberHealth<'_>| member.report().is_some_and(|it| it.node.elastic);
    let elastic = members.iter().filter(is_elastic).count();
    let fixed = members.len() - elastic;

    (elastic > 0 && fixed < VOTERS_FOR_FAILOVER).then(|| {
        format!(
            "warning: only {fixed} of {} members are fixed, so the cluster can lose its quorum \
             together with its elastic nodes. List three nodes in the option cluster",
            members.len()
        )
    })
}

fn warnings(members: &[MemberHealth<'_>], texts: fn(&Status) -> &[String]) -> Vec<String> {
    let mut warnings = Vec::new();
    for member in members {
        for text in member.report().into_iter().flat_map(texts) {
            warnings.push(format!("warning: on {}, {text}", member.info.address));
        }
    }
    warnings
}

/// Names the nodes that count themselves as members, while the leader does not.
fn strays(survey: &Survey, leader: &Answer) -> impl Iterator<Item = String> {
    let is_stray =
        |node: &&Answer| node.is_among(node.members()) && !node.is_among(leader.members());
    survey.answering().filter(is_stray).map(|node| {
        format!(
            "{} counts itself a member, and the leader does not: it was removed, or there are two \
             clusters",
            node.address
        )
    })
}

/// The addresses that the caller gave, and behind which no member of a cluster was found.
fn outsiders(survey: &Survey) -> Vec<&str> {
    let is_outside = |(address, answer): &(&String, &Result<Answer, Silence>)| match answer {
        Ok(node) => !node.is_among(&survey.members) && !node.is_among(node.members()),
        Err(_) => survey
            .members
            .iter()
            .all(|it| canonical(&it.address) != **address),
    };
    let outside = survey.answers.iter().filter(is_outside);
    outside.map(|(address, _)| &**address).collect()
}

fn failure_tolerance(members: &[MemberHealth<'_>]) -> usize {
    let sound = voters(members).filter(|voter| voter.redundancy_problem().is_none());
    sound.count().saturating_sub(majority(members))
}

fn summary(can_commit: Option<bool>, failure_tolerance: Option<usize>) -> String {
    let works = match can_commit {
        Some(_) => "the cluster commits",
        None => "the cluster has a leader",
    };
    match failure_tolerance {
        None => works.to_owned(),
        Some(0) => format!("{works}, but does not survive the loss of a voter"),
        Some(1) => format!("{works}, and survives the loss of a voter"),
        Some(voters) => format!("{works}, and survives the loss of {voters} voters"),
    }
}

/// Names the members that answer and tell nothing about themselves.
fn unchecked(members: &[MemberHealth<'_>]) -> Option<String> {
    let is_old = |member: &&MemberHealth<'_>| member.answer.is_ok() && member.report().is_none();
    let old: Vec<_> = members.iter().filter(is_old).collect();
    let what = if old.iter().any(|member| member.leads) {
        "commits, lag, disk and memory"
    } else {
        "lag, disk and memory"
    };
    let names: Vec<&str> = old.iter().map(|member| &*member.info.address).collect();
    let names = names.join(", ");
    (!old.is_empty()).then(|| format!("not checked on {names} (upstream): {what}"))
}

/// The diagnosis if a node follows a leader that does not answer the caller.
fn behind_silence(survey: &Survey) -> Option<Diagnosis> {
    survey.answering().find_map(|node| {
        let found = || Some(&node.report.as_ref()?.leader.as_ref()?.address);
        let named = node.view.leader.as_ref().map(|leader| &leader.address);
        let leader = named.or_else(found)?;
        let reason = survey.answer(leader).err()?.reason;
        let advice = format!(
            "{} follows {leader}, which is unreachable from here ({reason}). The cluster may be \
             sound",
            node.address
        );
        Some(Diagnosis::open(Verdict::Unknown, advice))
    })
}

fn without_leader(members: &[MemberHealth<'_>]) -> Diagnosis {
    let count = |is: fn(&MemberHealth<'_>) -> bool| voters(members).filter(|it| is(it)).count();
    let (up, refusing, majority) = (count(is_up), count(is_refusing), majority(members));
    let unreached = count(|voter| voter.silence() == Some(SilenceKind::Unreached));
    // That the others are not ready is no news.
    let is_cause = |member: &&MemberHealth<'_>| {
        !is_up(member)
            || member.disk_state().is_some_and(|state| state != "ok")
            || stands_apart(member)
    };
    let mut facts = vec![format!("{up} of {} voters respond", count(|_| true))];
    facts.extend(problems(members.iter().filter(is_cause)));
    let shortages = warnings(members, |report| &report.shortages);
    let facts = [&facts[..], &shortages].concat().join("; ");
    if up >= majority
        && let Some(cause) = divergence(members)
    {
        return Diagnosis::stopped(Verdict::NoLeader, format!("{facts}. {cause}"));
    }
    if up >= majority && !shortages.is_empty() {
        let advice = format!("{facts}. Elections take longer under this pressure");
        return Diagnosis::stopped(Verdict::NoLeader, advice);
    }
    if up >= majority {
        let advice = format!(
            "{facts}. An election takes about a second; if this stays, the nodes cannot reach each \
             other or cannot write"
        );
        return Diagnosis::stopped(Verdict::NoLeader, advice);
    }
    match members.iter().find(|member| has_searched_in_vain(member)) {
        Some(witness) if up + refusing < majority && unreached + refusing >= majority => {
            let advice = format!(
                "{facts}. {} finds no leader, but the others may work behind a broken network",
                witness.info.address
            );
            Diagnosis::open(Verdict::NoQuorum, advice)
        }
        Some(_) if up + refusing < majority => {
            let advice = format!(
                "{facts}. Only if they are permanently lost, run `dqlite recover` with the \
                 directories that are left"
            );
            Diagnosis::stopped(Verdict::NoQuorum, advice)
        }
        _ => Diagnosis::open(
            Verdict::Unknown,
            format!("{facts}. The cluster may be sound"),
        ),
    }
}

/// Returns true if the member has been without a leader for longer than an election takes. Of
/// upstream nodes, only voters would know one, and they do not tell since when.
fn has_searched_in_vain(member: &MemberHealth<'_>) -> bool {
    is_up(member)
        && !stands_apart(member)
        && member
            .report()
            .map_or(member.info.role == Role::Voter, |report| {
                let node = &report.node;
                node.is(State::NoLeader)
                    || node.is(State::CatchingUp) && node.since_s >= LEADER_SEARCH_S
            })
}

/// Names two running voters that refuse each other's messages, and the ways out.
fn divergence(members: &[MemberHealth<'_>]) -> Option<String> {
    let running = || voters(members).filter(|voter| is_up(voter));
    let (one, other) = running().find_map(|one| {
        let rivals = &one.report()?.diverged_from;
        Some((one, running().find(|it| rivals.contains(&it.info.address))?))
    })?;

    Some(format!(
        "The logs of {} and {} have diverged, as after a restore of a machine from an image, so \
         neither follows the other. Start each voter that is down. If that is impossible, or no \
         leader is elected, stop all nodes, and run `dqlite recover` with their directories: it \
         says which writes it would lose",
        one.info.address, other.info.address
    ))
}

/// Returns true if the member has no leader because it distrusts its own data or its peers.
fn stands_apart(member: &MemberHealth<'_>) -> bool {
    member.report().is_some_and(|it| it.node.refusal.is_some())
}

fn is_up(member: &MemberHealth<'_>) -> bool {
    member.answer.is_ok() && !member.is_stranger()
}

fn is_refusing(member: &MemberHealth<'_>) -> bool {
    member.silence() == Some(SilenceKind::Refusing)
}

fn voters<'m, 's>(members: &'m [MemberHealth<'s>]) -> impl Iterator<Item = &'m MemberHealth<'s>> {
    members.iter().filter(|it| it.info.role == Role::Voter)
}

fn majority(members: &[MemberHealth<'_>]) -> usize {
    voters(members).count() / 2 + 1
}

/// One sentence for each problem. Members that have the same one share it.
fn problems<'m, 's: 'm>(members: impl IntoIterator<Item = &'m MemberHealth<'s>>) -> Vec<String> {
    let mut affected = BTreeMap::<String, Vec<&str>>::new();
    for member in members {
        if let Some(problem) = member.problem() {
            affected
                .entry(problem.to_string())
                .or_default()
                .push(&member.info.address);
        }
    }
    let sentence = |(problem, addresses): (String, Vec<&str>)| match addresses[..] {
        [address] => format!("{address} {problem}"),
        _ => format!("each of {} {problem}", addresses.join(", ")),
    };
    affected.into_iter().map(sentence).collect()
}
