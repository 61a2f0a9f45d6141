//! Decides whether a silent leader has been replaced. No I/O.
//!
//! All servers are asked which node leads. A former leader that was cut off can still report that
//! it leads for a moment, so its report alone is not enough: more servers must name it than name
//! the silent one, and the silent one must not report that it leads.
//!
//! A silent server that names another leader is alive and connected. It finishes its queries, and
//! fails its writes by itself. One that knows no leader may be cut off, and is left.
//!
//! A client whose own machine is cut off finds no successor. It leaves a server that neither
//! answers nor has a follower, at the time at which a search for the leader would give up.

mod monitor;

use std::time::Duration;

use crate::address::Address;
use crate::transport::silence::SILENCE_TIMEOUT;

/// The time for all answers once one server has answered. A frozen server never does.
const REMAINING_ANSWERS_TIMEOUT: Duration = Duration::from_millis(300);
/// The time for the answer of the silent server itself once all others have answered, unless they
/// took longer.
const SILENT_SERVER_TIMEOUT: Duration = Duration::from_millis(50);

/// A node that answers reads is left only after 2 s of silence. If a busy one were left, another
/// machine would get the reads of both, just when it has no room.
const NODE_TIMEOUT: Duration = Duration::from_secs(2).saturating_sub(SILENCE_TIMEOUT);
const MIN_NODE_TIMEOUT: Duration = Duration::from_millis(300);
/// A server without any sign of life is kept for at least this time.
const MIN_TIME_WITHOUT_SIGN: Duration = Duration::from_secs(3);
/// The part of `connect_timeout` that is left for the last check of that server, and for a search.
const TIME_FOR_LAST_ATTEMPTS: Duration = Duration::from_secs(3);

/// The answer of a server to the question which node leads.
#[derive(Clone, Debug)]
struct LeaderReport {
    server: Address,
    /// `None` if the server knows no leader.
    leader: Option<Address>,
}

impl LeaderReport {
    fn names(&self, server: &Address) -> bool {
        let leader = self.leader.as_ref();
        leader.is_some_and(|leader| server.is_named(leader))
    }

    fn is_from(&self, server: &Address) -> bool {
        self.server == *server || server.is_named(&self.server)
    }

    /// Returns true if the server names itself.
    fn is_own(&self) -> bool {
        self.names(&self.server)
    }
}

/// The meaning of a server's silence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Silence<'c> {
    /// The server reports that it leads or has handed over, so it only runs a long statement.
    LongStatement,
    /// This server leads instead.
    Replaced(&'c Address),
    /// At least half of the others do not follow the server any more.
    Election,
    /// The others still follow the server. It may be busy, or has just frozen.
    Unknown,
}

/// Decides what the silence of `silent` means.
fn assess<'c>(silent: &Address, reports: &'c [LeaderReport]) -> Silence<'c> {
    let own = || reports.iter().filter(|report| report.is_own());
    if own().any(|report| report.names(silent)) {
        return Silence::LongStatement;
    }

    let follows_successor =
        |report: &LeaderReport| report.is_from(silent) && report.leader.is_some();
    if reports.iter().any(follows_successor) {
        return Silence::LongStatement;
    }

    let count = |leader: &Address| reports.iter().filter(|report| report.names(leader)).count();
    let followers = count(silent);
    let leaders = own().filter_map(|report| report.leader.as_ref());
    let successor = leaders.max_by_key(|leader| count(leader));
    match successor {
        Some(leader) if count(leader) > followers => Silence::Replaced(leader),
        _ if !reports.is_empty() && followers * 2 <= reports.len() => Silence::Election,
        _ => Silence::Unknown,
    }
}

/// Decides what the silence of a node means that answers local reads. Any other node can replace
/// it.
fn assess_node<'c>(silent: &Address, reports: &'c [LeaderReport]) -> Silence<'c> {
    if reports.iter().any(|report| report.is_from(silent)) {
        return Silence::LongStatement;
    }
    let other = reports.first();
    other.map_or(Silence::Unknown, |report| Silence::Replaced(&report.server))
}

/// The time for the answer of such a node. A call with a short timeout keeps half of its remaining
/// time for another node, unless that would come too late anyway.
fn node_timeout(times_left: impl Iterator<Item = Duration>) -> Duration {
    let shortest = times_left.filter(|left| *left > MIN_NODE_TIMEOUT).min();
    shortest.map_or(NODE_TIMEOUT, |left| {
        (left / 2).clamp(MIN_NODE_TIMEOUT, NODE_TIMEOUT)
    })
}

/// Returns true if the silent server has answered, or if another one follows it.
fn has_sign_of_life(silent: &Address, reports: &[LeaderReport]) -> bool {
    let is_sign = |report: &LeaderReport| report.is_from(silent) || report.names(silent);
    reports.iter().any(is_sign)
}

/// The time after which a server without any sign of life is left.
fn patience(connect_timeout: Duration) -> Duration {
    let time = connect_timeout.saturating_sub(TIME_FOR_LAST_ATTEMPTS);
    time.max(MIN_TIME_WITHOUT_SIGN)
}

/// The timeout for all answers if `silent` are the silent servers and `missing` those that have
/// not answered yet. The last answer took `latest`.
fn answer_timeout(silent: &[Address], missing: &[&Address], latest: Duration) -> Duration {
    if missing.iter().all(|server| is_among(server, silent)) {
        return (latest * 2).clamp(SILENT_SERVER_TIMEOUT, REMAINING_ANSWERS_TIMEOUT);
    }
    REMAINING_ANSWERS_TIMEOUT
}

fn is_among(server: &Address, silent: &[Address]) -> bool {
    silent.iter().any(|it| it == server || it.is_named(server))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(name: &str) -> Address {
        Address::parse(&format!("{name}:1")).unwrap()
    }

    /// Each pair is a server and the leader that it names, if any.
    fn silence_of_a(answers: &[(&str, &str)]) -> String {
        let reports: Vec<LeaderReport> = answers
            .iter()
            .map(|(server, leader)| LeaderReport {
                server: address(server),
                leader: (!leader.is_empty()).then(|| address(leader)),
            })
            .collect();
        match assess(&address("a"), &reports) {
            Silence::Replaced(leader) => leader.to_string(),
            silence => format!("{silence:?}"),
        }
    }

    #[test]
    fn elected_node_replaces_silent_leader() {
        assert_eq!(silence_of_a(&[("b", "b"), ("c", "b")]), "b:1");
        assert_eq!(silence_of_a(&[("b", "b")]), "b:1");
        assert_eq!(silence_of_a(&[("b", "b"), ("c", "")]), "b:1");
        assert_eq!(silence_of_a(&[("a", ""), ("b", "b")]), "b:1");
        let stale_follower = [("b", "b"), ("c", "b"), ("d", "a")];
        assert_eq!(silence_of_a(&stale_follower), "b:1");
    }

    #[test]
    fn former_leader_that_follows_its_successor_is_kept() {
        let handed_over = [("a", "b"), ("b", "b"), ("c", "b")];
        assert_eq!(silence_of_a(&handed_over), "LongStatement");
    }

    #[test]
    fn leader_without_successor_is_kept() {
        assert_eq!(silence_of_a(&[]), "Unknown");
        assert_eq!(silence_of_a(&[("b", "a"), ("c", "a")]), "Unknown");
        let running = [("a", "a"), ("b", "a"), ("c", "a")];
        assert_eq!(silence_of_a(&running), "LongStatement");
    }

    #[test]
    fn any_node_replaces_silent_one_for_local_reads() {
        let report = |server, leader| LeaderReport {
            server: address(server),
            leader: Some(address(leader)),
        };
        let [a, b] = ["a", "b"].map(address);
        let others = [report("b", "c"), report("c", "c")];
        assert_eq!(assess_node(&a, &others), Silence::Replaced(&b));
        let answers = [report("a", "c"), report("b", "c")];
        assert_eq!(assess_node(&a, &answers), Silence::LongStatement);
        assert_eq!(assess_node(&a, &[]), Silence::Unknown);
    }

    #[test]
    fn call_with_a_short_timeout_leaves_a_silent_node_in_time() {
        let timeout = |left_ms: [u64; 2]| {
            node_timeout(left_ms.into_iter().map(Duration::from_millis)).as_millis()
        };
        assert_eq!(timeout([60_000, 0]), 1500);
        assert_eq!(timeout([60_000, 1500]), 750);
        assert_eq!(timeout([500, 200]), 300);
    }

    #[test]
    fn report_of_former_leader_is_not_enough() {
        assert_eq!(silence_of_a(&[("b", "b"), ("c", "a")]), "Election");
        let confirmed = [("a", "a"), ("b", "b"), ("c", "b")];
        assert_eq!(silence_of_a(&confirmed), "LongStatement");
    }

    #[test]
    fn named_node_must_report_that_it_leads() {
        assert_eq!(silence_of_a(&[("c", "b"), ("d", "b")]), "Election");
    }

    #[test]
    fn followers_without_leader_elect_one() {
        assert_eq!(silence_of_a(&[("b", ""), ("c", "a")]), "Election");
        assert_eq!(
            silence_of_a(&[("b", ""), ("c", "a"), ("d", "a")]),
            "Unknown"
        );
    }

    #[test]
    fn silent_server_gets_less_time_than_others() {
        let [a, b] = ["a", "b"].map(address);
        let timeout = |missing: &[&Address], latest| {
            let latest = Duration::from_millis(latest);
            answer_timeout(std::slice::from_ref(&a), missing, latest).as_millis()
        };
        assert_eq!(timeout(&[&a], 1), 50);
        assert_eq!(timeout(&[&a], 70), 140);
        assert_eq!(timeout(&[&a], 200), 300);
        assert_eq!(timeout(&[&a, &b], 1), 300);
    }
}
