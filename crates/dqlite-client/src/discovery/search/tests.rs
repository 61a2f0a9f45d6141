//! Searches with a simulated clock.

use std::sync::Arc;

use proptest::prelude::*;

use super::rounds::{MAX_ELECTION_PAUSE, SILENT_SERVER_TIMEOUT};
use super::*;
use crate::error::AttemptKind as Kind;

fn address(text: &str) -> Address {
    Address::parse(text).unwrap()
}

fn member(n: u64, role: Role) -> NodeInfo {
    NodeInfo {
        id: n,
        address: format!("h{n}:1"),
        role,
    }
}

/// A search whose clock is controlled by the test.
struct Stage {
    now: Instant,
    search: Search,
}

impl Stage {
    fn new(leader: Option<&str>, members: &[NodeInfo], hosts: &[&str]) -> Self {
        let now = Instant::now();
        let hosts: Vec<_> = hosts.iter().map(|host| address(host)).collect();
        let bounds = Bounds::until(Some(now + Duration::from_secs(10)), 7);
        let leader = leader.map(address);
        let search = Search::new(leader.as_ref(), members, &hosts, bounds, now);
        Self { now, search }
    }

    /// All probes that are due now.
    fn asked(&mut self) -> Vec<Probe> {
        let mut probes = Vec::new();
        while let Step::Probe(probe) = self.search.next(self.now) {
            probes.push(probe);
        }
        probes
    }

    fn names(&mut self) -> Vec<String> {
        self.asked()
            .iter()
            .map(|probe| probe.address.to_string())
            .collect()
    }

    fn answer(&mut self, id: ProbeId, answer: ProbeAnswer) {
        self.now += Duration::from_millis(3);
        self.search.answered(id, answer, self.now);
    }
}

#[test]
fn probe_cut_off_by_the_deadline_keeps_the_earlier_answer() {
    let mut stage = Stage::new(None, &[], &["h1:1"]);
    for (kind, seconds) in [(Kind::Rejected, 0), (Kind::Timeout, 10)] {
        let probe = loop {
            match stage.asked().pop() {
                Some(probe) => break probe,
                None => stage.now += Duration::from_millis(100),
            }
        };
        stage.now += Duration::from_secs(seconds);
        stage.answer(probe.id, ProbeAnswer::Failed(kind, String::new()));
    }
    assert_eq!(stage.search.attempts(stage.now)[0].kind, Kind::Rejected);
}

#[test]
fn tls_failures_end_search_immediately() {
    let bad = || ProbeAnswer::Failed(Kind::Tls, "tls: certificate expired 2 days ago".to_owned());
    let mut stage = Stage::new(Some("h1:1"), &[], &["h1:1", "h2:1"]);
    let first = stage.asked();
    stage.answer(first[0].id, bad());
    let second = stage.asked();
    assert_eq!(
        second[0].address.as_str(),
        "h2:1",
        "the others may do better"
    );
    stage.answer(second[0].id, bad());
    assert_eq!(stage.search.next(stage.now), Step::GiveUp);

    let mut stage = Stage::new(None, &[], &["h1:1", "h2:1"]);
    let asked = stage.asked();
    stage.answer(asked[0].id, bad());
    stage.answer(asked[1].id, refused());
    assert_ne!(
        stage.search.next(stage.now),
        Step::GiveUp,
        "a node may come back"
    );
}

fn refused() -> ProbeAnswer {
    ProbeAnswer::Failed(Kind::Refused, "connection refused".to_owned())
}

#[test]
fn voters_are_probed_first() {
    let members = [
        member(1, Role::Spare),
        member(2, Role::StandBy),
        member(3, Role::Voter),
    ];
    let mut stage = Stage::new(None, &members, &["extra:1", "h3:1"]);
    assert_eq!(stage.names(), ["h3:1", "h2:1", "h1:1", "extra:1"]);
}

#[test]
fn known_leader_is_probed_alone() {
    let mut stage = Stage::new(Some("b:1"), &[], &["a:1", "b:1", "c:1"]);
    let first = stage.asked();
    assert_eq!(first.len(), 1);
    stage.answer(first[0].id, refused());
    assert_eq!(stage.names(), ["a:1", "c:1"]);
}

#[test]
fn silent_leader_delays_search_briefly() {
    let mut stage = Stage::new(Some("b:1"), &[], &["a:1", "b:1", "c:1"]);
    assert_eq!(stage.names(), ["b:1"]);
    let Step::Wait(Some(until)) = stage.search.next(stage.now) else {
        panic!("no wait");
    };
    assert_eq!(until, stage.now + SILENT_SERVER_TIMEOUT);
    stage.now = until;
    assert_eq!(stage.names(), ["a:1", "c:1"]);
}

#[test]
fn redirect_target_is_probed_next() {
    let mut stage = Stage::new(Some("a:1"), &[], &["a:1", "b:1", "c:1"]);
    let first = stage.asked();
    stage.answer(first[0].id, ProbeAnswer::Redirect("new:1".to_owned()));
    assert_eq!(stage.names()[0], "new:1");
}

#[test]
fn unix_socket_replaces_tcp_address() {
    let now = Instant::now();
    let hosts = [
        Address::unix("/run/a", Some(address("a:1"))),
        Address::unix("/run/b", Some(address("b:1"))),
    ];
    let bounds = Bounds::until(Some(now + Duration::from_secs(10)), 7);
    let last = address("b:1");
    let search = Search::new(Some(&last), &[member(1, Role::Voter)], &hosts, bounds, now);
    let mut stage = Stage { now, search };
    let first = stage.asked();
    assert_eq!(first.len(), 1);
    assert_eq!(first[0].address.path(), hosts[1].path());
    stage.answer(first[0].id, ProbeAnswer::Redirect("a:1".to_owned()));
    assert_eq!(stage.names(), ["/run/a"]);
}

#[test]
fn redirect_chain_is_limited() {
    let mut stage = Stage::new(None, &[], &["h0:1"]);
    for hop in 1..=3 {
        let probes = stage.asked();
        assert_eq!(probes.len(), 1, "hop {hop}");
        stage.answer(probes[0].id, ProbeAnswer::Redirect(format!("h{hop}:1")));
    }
    let last = stage.asked();
    stage.answer(last[0].id, ProbeAnswer::Redirect("h4:1".to_owned()));
    assert!(stage.asked().is_empty());
    let error = stage.search.error(stage.now).to_string();
    assert!(
        error.contains("says h4:1 leads, too many redirects"),
        "{error}"
    );
}

#[test]
fn members_from_spare_are_probed() {
    let mut stage = Stage::new(None, &[], &["h9:1"]);
    let first = stage.asked();
    assert!(first[0].ask_members);
    let members = vec![member(9, Role::Spare), member(1, Role::Voter)];
    stage.answer(first[0].id, ProbeAnswer::NoLeader(Some(members)));
    assert_eq!(stage.names(), ["h1:1"]);
    let attempts = stage.search.attempts(stage.now);
    assert_eq!(
        (&attempts[0].kind, attempts[0].text.as_str()),
        (&Kind::NotVoter, "knows no leader (spare)")
    );
}

#[test]
fn invalid_redirect_is_ignored() {
    let mut stage = Stage::new(None, &[], &["a:1"]);
    let first = stage.asked();
    stage.answer(first[0].id, ProbeAnswer::Redirect("0.0.0.0:1".to_owned()));
    assert!(stage.asked().is_empty());
    assert_eq!(stage.search.attempts(stage.now)[0].kind, Kind::NotDqlite);
}

#[test]
fn election_uses_short_pauses() {
    let mut stage = Stage::new(None, &[member(1, Role::Voter)], &[]);
    for _ in 0..20 {
        let probes = stage.asked();
        assert_eq!(probes.len(), 1);
        stage.answer(probes[0].id, ProbeAnswer::NoLeader(None));
        let Step::Wait(Some(until)) = stage.search.next(stage.now) else {
            panic!("no pause");
        };
        assert!(until - stage.now <= MAX_ELECTION_PAUSE);
        assert!(until - stage.now <= PAUSE_FIRST.max((stage.now - stage.search.started) / 4));
        stage.now = until;
    }
}

#[test]
fn silent_server_does_not_block_next_round() {
    let mut stage = Stage::new(None, &[], &["silent:1", "b:1"]);
    let probes = stage.asked();
    stage.answer(probes[1].id, ProbeAnswer::NoLeader(None));
    for _ in 0..20 {
        let Step::Wait(Some(until)) = stage.search.next(stage.now) else {
            panic!("no wait");
        };
        stage.now = until;
        for probe in stage.asked() {
            assert_eq!(probe.address, address("b:1"));
            stage.answer(probe.id, ProbeAnswer::NoLeader(None));
        }
    }
    assert!(stage.search.rounds >= 10);
    assert!(stage.now < probes[0].until);
}

#[test]
fn followers_of_dead_leader_are_retried_soon() {
    let mut stage = Stage::new(None, &[], &["dead:1", "b:1"]);
    for _ in 0..20 {
        for probe in stage.asked() {
            let answer = match probe.address.host() {
                Some("dead") => refused(),
                _ => ProbeAnswer::Redirect("dead:1".to_owned()),
            };
            stage.answer(probe.id, answer);
        }
        let Step::Wait(Some(until)) = stage.search.next(stage.now) else {
            panic!("no pause");
        };
        assert!(until - stage.now <= MAX_ELECTION_PAUSE);
        stage.now = until;
    }
}

#[test]
fn search_error_lists_each_address() {
    let members = [
        member(1, Role::Voter),
        member(2, Role::Voter),
        member(3, Role::Voter),
    ];
    let mut stage = Stage::new(None, &members, &["db.example"]);
    let probes = stage.asked();
    stage.answer(probes[0].id, refused());
    stage.answer(probes[1].id, ProbeAnswer::NoLeader(None));
    stage.answer(probes[3].id, ProbeAnswer::Redirect("h1:1".to_owned()));
    stage.now += Duration::from_secs(10);
    assert_eq!(stage.search.next(stage.now), Step::GiveUp);
    let error = stage.search.error(stage.now);
    assert_eq!(
        error.to_string(),
        "no leader found within 10.0 s (1 round)\n  \
         h1:1  connection refused\n  \
         h2:1  knows no leader (voter, election under way)\n  \
         h3:1  no answer in time\n  \
         db.example:9001  says h1:1 leads: connection refused\n  \
         2 of 3 voters unreachable: no quorum. Start them again; only if they are permanently \
         lost, run `dqlite recover`"
    );
    assert_eq!(error.attempts().len(), 4);
    assert!(error.is_retryable());
}

#[test]
fn search_error_advises_no_recovery_while_a_majority_may_work() {
    let members = [1, 2, 3].map(|id| member(id, Role::Voter));
    for (first, silent) in [(refused(), 3), (ProbeAnswer::NoLeader(None), 2)] {
        let mut stage = Stage::new(None, &members, &[]);
        let probes = stage.asked();
        stage.answer(probes[0].id, first);
        stage.now += Duration::from_secs(10);
        let error = stage.search.error(stage.now).to_string();
        let advice = "voters unreachable from here. Check that they run, and the network";
        assert!(
            error.ends_with(&format!("{silent} of 3 {advice}")),
            "{error}"
        );
    }
}

/// The behaviour of a simulated server.
#[derive(Clone, Debug)]
enum Habit {
    Leads,
    Names(usize),
    Waits,
    Lists(Vec<usize>),
    Refuses,
    Sleeps,
}

fn habit() -> impl Strategy<Value = Habit> {
    prop_oneof![
        1 => Just(Habit::Leads),
        3 => (0..8_usize).prop_map(Habit::Names),
        2 => Just(Habit::Waits),
        2 => prop::collection::vec(0..8_usize, 0..5).prop_map(Habit::Lists),
        2 => Just(Habit::Refuses),
        1 => Just(Habit::Sleeps),
    ]
}

proptest! {
    /// For any behaviour of the servers: the number of probes is limited, the search ends at its
    /// deadline, and a leader whose address is known is found.
    #[test]
    fn search_is_bounded_and_ends(
        habits in prop::collection::vec(habit(), 8),
        hosts in prop::collection::vec(0..8_usize, 0..8),
        last in prop::option::of(0..8_usize),
        probes_max in 1..5_usize,
        seed in any::<u64>(),
    ) {
        let start = Instant::now();
        // With one probe at a time, each of the other seven servers can take its four seconds.
        let deadline = start + Duration::from_secs(30);
        let name = |n: &usize| address(&format!("h{n}:1"));
        let habit_of = |probe: &Probe| {
            &habits[probe.address.host().unwrap()[1..].parse::<usize>().unwrap()]
        };
        let given: Vec<_> = hosts.iter().map(name).collect();
        let leader = last.as_ref().map(name);
        let bounds = Bounds { probes_max, ..Bounds::until(Some(deadline), seed) };
        let mut search = Search::new(leader.as_ref(), &[], &given, bounds, start);
        let mut running: Vec<Probe> = Vec::new();
        let mut random = fastrand::Rng::with_seed(seed);
        let mut now = start;
        let mut found = false;
        for step in 0.. {
            prop_assert!(step < 100_000, "the search spins");
            match search.next(now) {
                Step::GiveUp => break,
                Step::Probe(probe) => {
                    prop_assert!(probe.until <= deadline);
                    let twice = running.iter().any(|other| other.address == probe.address);
                    prop_assert!(!twice, "{} is asked twice at once", probe.address);
                    running.push(probe);
                    prop_assert!(running.len() <= probes_max);
                }
                Step::Wait(until) => {
                    prop_assert!(until <= Some(deadline));
                    // The answers come in any order, but all before a sleeping server's timeout.
                    random.shuffle(&mut running);
                    running.sort_by_key(|probe| !matches!(habit_of(probe), Habit::Sleeps));
                    let Some(probe) = running.pop() else {
                        prop_assert!(until > Some(now), "a pause that does not pass");
                        now = until.unwrap_or(deadline);
                        continue;
                    };
                    now += Duration::from_millis(2);
                    let answer = match habit_of(&probe) {
                        Habit::Leads => { found = true; break }
                        Habit::Names(other) => ProbeAnswer::Redirect(format!("h{other}:1")),
                        Habit::Waits => ProbeAnswer::NoLeader(None),
                        Habit::Lists(others) => ProbeAnswer::NoLeader(Some(
                            others.iter().map(|n| member(*n as u64, Role::Voter)).collect(),
                        )),
                        Habit::Refuses => refused(),
                        Habit::Sleeps => {
                            now = now.max(probe.until);
                            ProbeAnswer::Failed(Kind::Timeout, "no answer in time".to_owned())
                        }
                    };
                    search.answered(probe.id, answer, now);
                }
            }
        }
        let reachable = hosts.iter().chain(&last).any(|n| matches!(habits[*n], Habit::Leads));
        prop_assert!(found || !reachable, "a leader among the hosts was not found");
        prop_assert!(found || now >= deadline);
        prop_assert!(!search.error(now).to_string().is_empty());
    }
}

#[test]
fn rejected_redirect_is_never_probed() {
    let now = Instant::now();
    let host = Address::parse("h1:1").unwrap();
    let bounds = Bounds::until(None, 1);
    let mut search = Search::new(None, &[], &[host], bounds, now);
    let policy = RedirectPolicy(Arc::new(|address: &str| !address.starts_with("evil")));
    search.set_redirect_policy(Some(policy));
    let Step::Probe(probe) = search.next(now) else {
        panic!("the host is asked");
    };
    search.answered(probe.id, ProbeAnswer::Redirect("evil:1".to_owned()), now);
    assert_eq!(search.next(now), Step::GiveUp, "waiting does not help");
    let attempts = search.attempts(now);
    assert_eq!(attempts.len(), 1);
    assert_eq!(attempts[0].kind, AttemptKind::Rejected);
    let text = "redirect to evil:1 rejected by the redirect policy";
    assert_eq!(attempts[0].text, text);
}
