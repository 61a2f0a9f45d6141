//! A node's connection to its leader. The client's `Search` decides whom to ask.

use std::fmt::Display;
use std::time::{Duration, Instant};

use dqlite_client::internal::search::{Bounds, ProbeAnswer, Search};
use dqlite_client::{Address, AttemptKind};
use dqlite_control::Missing;
use dqlite_control::address::canonical;
use dqlite_proto::{Code, Failure, NodeInfo, Request, Role};
use tokio::task::JoinSet;

use super::affiliation::Affiliation;
use super::client::{PeerClient, PeerError};
use super::comparison::{Own, false_leader};
use super::report::Report;
use crate::tls::Security;

/// Timeout of one request to another node.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection to the leader.
pub(crate) struct LeaderClient {
    pub(crate) peer: PeerClient,
    pub(crate) id: u64,
    pub(crate) address: String,
}

/// Asks `hint` alone, then all `addresses`, at most `probes_max` at the same time. Follows
/// redirects, and asks no server twice. The error has the reason for each of the `addresses`.
pub(crate) async fn find<T: Send + 'static, A>(
    hint: Option<&str>,
    addresses: &[String],
    probes_max: usize,
    ask: impl Fn(String) -> A,
) -> Result<T, Vec<Missing>>
where
    A: Future<Output = Result<T, ProbeAnswer>> + Send + 'static,
{
    let parse = |text: &str| Address::advertised(text).ok();
    let hosts: Vec<_> = addresses.iter().filter_map(|text| parse(text)).collect();
    let (hint, mut bounds) = (hint.and_then(parse), Bounds::until(None, 0));
    bounds.probes_max = probes_max;
    let mut search = Search::new(hint.as_ref(), &[], &hosts, bounds, Instant::now());
    let mut tasks = JoinSet::new();
    loop {
        while let Some(probe) = search.next_of_single_round(Instant::now()) {
            let asked = ask(probe.address.as_str().to_owned());
            tasks.spawn(async move { (probe.id, asked.await) });
        }
        match tasks.join_next().await {
            Some(Ok((_, Ok(found)))) => return Ok(found),
            Some(Ok((id, Err(answer)))) => search.answered(id, answer, Instant::now()),
            // The runtime reports a panic.
            Some(Err(_)) => {}
            None => break,
        }
    }
    let attempts = search.attempts(Instant::now());
    let reason = |address: &String| {
        let wanted = parse(address);
        let attempt = attempts.iter().find(|one| parse(&one.address) == wanted);
        let reason = attempt.map_or("is not a valid address", |attempt| &attempt.text);
        Missing::new(address.clone(), reason.to_owned())
    };
    let mut missing: Vec<_> = addresses.iter().map(reason).collect();
    missing.sort();
    Err(missing)
}

/// Connects to a node if that node names itself as the leader.
pub(crate) async fn ask(security: Security, dialled: String) -> Result<LeaderClient, ProbeAnswer> {
    let peer = PeerClient::connect(&security, &dialled, REQUEST_TIMEOUT).await;
    let mut peer = peer.map_err(failed)?;
    let leader = peer.leader().await.map_err(failed)?;
    let (id, address) = leader.ok_or_else(|| failed("knows no leader"))?;
    if canonical(&address) != canonical(&dialled) {
        return Err(ProbeAnswer::Redirect(address));
    }
    Ok(LeaderClient { peer, id, address })
}

/// An answer that names no leader. Nodes report only its text, and not its kind.
pub(crate) fn failed(reason: impl Display) -> ProbeAnswer {
    ProbeAnswer::Failed(AttemptKind::Rejected, reason.to_string())
}

/// Fails if this is not the leader of the node `own`. A member that gets no log learns the id of
/// its cluster here.
pub(crate) async fn verify(
    mut leader: LeaderClient,
    own: &Own,
    affiliation: &Affiliation,
) -> Result<LeaderClient, String> {
    let report = Report::ask(&mut leader.peer).await;
    let report = report.map_err(|reason| format!("ask {}: {reason}", leader.address))?;
    if let Some(why) = false_leader(own, leader.id, &report) {
        return Err(format!("{} {why}", leader.address));
    }
    let entry = report
        .member_at(&own.node.1)
        .filter(|it| it.id == own.node.0);
    if let (Some(id), Some(entry)) = (report.cluster, entry)
        && (own.log.end == 0 || entry.role == Role::Spare)
    {
        affiliation.set_cluster(id);
    }
    Ok(leader)
}

impl LeaderClient {
    /// The members, if the node still leads.
    pub(crate) async fn members(&mut self) -> Option<Vec<NodeInfo>> {
        match self.peer.leader().await {
            Ok(Some((id, _))) if id == self.id => self.peer.members().await.ok(),
            _ => None,
        }
    }

    /// Changes the membership. Waits for another change to end, but at most for `limit`.
    pub(crate) async fn change(
        &mut self,
        request: &Request<'_>,
        limit: Duration,
    ) -> Result<(), PeerError> {
        let deadline = tokio::time::Instant::now() + limit;
        loop {
            if let Some(answer) = self.attempt_change(request, deadline).await {
                return answer;
            }
        }
    }

    /// Sends a change once. Returns `None` after a pause if another change is running, and the
    /// deadline allows another attempt.
    pub(crate) async fn attempt_change(
        &mut self,
        request: &Request<'_>,
        deadline: tokio::time::Instant,
    ) -> Option<Result<(), PeerError>> {
        let left = deadline.saturating_duration_since(tokio::time::Instant::now());
        match self.peer.call_within(request, left).await {
            Err(PeerError::Refused(failure)) if is_busy(&failure) && !left.is_zero() => {
                let pause = Duration::from_millis(fastrand::u64(50..250));
                tokio::time::sleep(pause.min(left)).await;
                None
            }
            answer => Some(answer.map(drop)),
        }
    }
}

fn is_busy(failure: &Failure) -> bool {
    failure.code == Code::BUSY
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn concurrent_probes_are_limited() {
        for at_most in [1, 3, 256] {
            let addresses: Vec<String> = (10..22).map(|n| format!("n{n}:1")).collect();
            let (now, most) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
            let refused = find(None, &addresses, at_most, |_| {
                let (now, most) = (Arc::clone(&now), Arc::clone(&most));
                async move {
                    most.fetch_max(now.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
                    tokio::task::yield_now().await;
                    now.fetch_sub(1, Ordering::Relaxed);
                    Err::<(), _>(failed("no"))
                }
            });
            let refused = refused.await.unwrap_err();
            let asked: Vec<&String> = refused.iter().map(|one| &one.address).collect();
            assert_eq!(asked, addresses.iter().collect::<Vec<_>>());
            assert_eq!(most.load(Ordering::Relaxed), at_most.min(addresses.len()));
        }
    }

    #[tokio::test]
    async fn hint_comes_first_and_a_named_leader_is_asked_once() {
        let (addresses, asked) = (["a:1", "b:1"].map(String::from), RefCell::new(Vec::new()));
        let found = find(Some("b:1"), &addresses, 10, |address| {
            asked.borrow_mut().push(address.clone());
            ready(Err::<(), _>(match address.as_str() {
                "c:1" => failed("down"),
                _ => ProbeAnswer::Redirect("c:1".to_owned()),
            }))
        });
        let missing = found.await.unwrap_err();
        assert_eq!(asked.take(), ["b:1", "c:1", "a:1"]);
        let reasons: Vec<_> = missing.iter().map(|one| &one.reason).collect();
        assert_eq!(reasons, ["says c:1 leads: down"; 2]);
    }
}
