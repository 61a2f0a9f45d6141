//! Tests of the surveyor and the diagnosis, on nodes that exist only as their answers.

use std::collections::BTreeMap;
use std::future::{Ready, ready};
use std::sync::Arc;
use std::time::Duration;

use dqlite_client::admin::{NodeRef, NodeView};
use dqlite_proto::{NodeInfo, Role};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::SilenceKind::{Down, Refusing, Unreached};
use super::{Answer, Diagnosis, MemberHealth, Silence, SilenceKind, Surveyor, Verdict};

/// The nodes `h1:1`, `h2:1` and so on. At first all vote, and the first one leads.
#[derive(Clone, Default)]
struct Cluster(Arc<Mutex<BTreeMap<String, Node>>>);

struct Node {
    view: NodeView,
    /// Null for an upstream node.
    document: Value,
    silence: Option<SilenceKind>,
    commits: usize,
}

fn address(id: u64) -> String {
    format!("h{id}:1")
}

impl Cluster {
    fn new(size: u64) -> Self {
        let member = |id| NodeInfo {
            id,
            address: address(id),
            role: Role::Voter,
        };
        let node = |id: u64| Node {
            view: NodeView {
                leader: None,
                members: (1..=size).map(member).collect(),
            },
            document: json!({
                "node": { "id": id.to_string(), "address": address(id), "since_s": 9 },
                "raft": {
                    "term": 2, "committed": 7, "applied": 7, "stored": 7, "wanted_voters": 3,
                },
                "disk": { "state": "ok" },
                "process": { "rss": 10, "memory_limit": 20 },
            }),
            silence: None,
            commits: 0,
        };
        let cluster = Self::default();
        let nodes = (1..=size).map(|id| (address(id), node(id)));
        cluster.0.lock().extend(nodes);
        cluster.led_by(Some(1))
    }

    fn each(self, change: impl FnMut(&mut Node)) -> Self {
        self.0.lock().values_mut().for_each(change);
        self
    }

    fn one(self, id: u64, change: impl FnOnce(&mut Node)) -> Self {
        change(self.0.lock().get_mut(&address(id)).unwrap());
        self
    }

    fn led_by(self, leader: Option<u64>) -> Self {
        self.each(|node| node.follow(leader))
    }

    fn set(self, id: u64, (part, field): (&str, &str), value: impl Into<Value>) -> Self {
        self.one(id, |node| node.document[part][field] = value.into())
    }

    fn silent(self, id: u64, kind: SilenceKind) -> Self {
        self.one(id, |node| node.silence = Some(kind))
    }

    fn role(self, id: usize, role: Role) -> Self {
        self.each(|node| node.view.members[id - 1].role = role)
    }

    fn unmodified(self) -> Self {
        self.each(|node| node.document = Value::Null)
    }

    fn surveyor(
        &self,
        seeds: &[&str],
    ) -> Surveyor<impl Fn(String, Duration) -> Ready<Result<Answer, Silence>> + use<>> {
        let cluster = self.clone();
        Surveyor::new(seeds.iter().copied(), move |address: String, timeout| {
            let mut nodes = cluster.0.lock();
            ready(nodes.get_mut(&address).unwrap().answer(address, timeout))
        })
    }

    /// Asks all nodes, and checks the verdict and a part of the advice.
    async fn is(&self, verdict: Verdict, advice: &str) -> Diagnosis {
        let all: Vec<String> = self.0.lock().keys().cloned().collect();
        let seeds: Vec<&str> = all.iter().map(String::as_str).collect();
        let (_, found) = self.surveyor(&seeds).examine().await;
        assert_eq!(found.verdict, verdict, "{found:?}");
        assert!(found.advice.contains(advice), "{found:?}");
        let mentions_recovery = |text: &str| text.contains("recover");
        assert_eq!(mentions_recovery(&found.advice), mentions_recovery(advice));
        found
    }
}

impl Node {
    fn follow(&mut self, leader: Option<u64>) {
        self.view.leader = leader.map(|id| NodeRef {
            id,
            address: address(id),
        });
        self.document["leader"] = json!(leader.map(|id| json!({ "address": address(id) })));
        self.document["node"]["state"] = leader.map_or("no-leader", |_| "ready").into();
    }

    fn answer(&mut self, address: String, commit_timeout: Duration) -> Result<Answer, Silence> {
        if let Some(kind) = self.silence {
            let reason = "the reason".to_owned();
            return Err(Silence { kind, reason });
        }
        let mut document = self.document.clone();
        if !commit_timeout.is_zero() {
            self.commits += 1;
            document["commit"] = json!({ "error": document["test"]["commit_error"] });
        }
        Ok(Answer {
            address,
            view: self.view.clone(),
            metadata: None,
            took: Duration::ZERO,
            report: serde_json::from_value(document).unwrap(),
        })
    }
}

#[tokio::test]
async fn healthy_cluster_tells_how_many_voters_it_can_lose() {
    let pair = Cluster::new(2).role(2, Role::StandBy);
    let one_voter_wanted = Cluster::new(3).role(2, Role::StandBy).role(3, Role::Spare);
    let one_voter_wanted = one_voter_wanted.set(1, ("raft", "wanted_voters"), 1);
    for (cluster, tolerance, advice) in [
        (
            Cluster::new(3),
            1,
            "commits, and survives the loss of a voter",
        ),
        (Cluster::new(5), 2, "survives the loss of 2 voters"),
        (Cluster::new(1), 0, "does not survive the loss of a voter"),
        (pair, 0, "does not survive the loss of a voter"),
        (one_voter_wanted, 0, "failover takes three voters"),
    ] {
        let found = cluster.is(Verdict::Healthy, advice).await;
        assert_eq!(found.can_commit, Some(true));
        assert_eq!(found.failure_tolerance, Some(tolerance));
    }
}

#[tokio::test]
async fn each_problem_of_a_voter_costs_the_redundancy() {
    let three = || Cluster::new(3);
    for (cluster, advice) in [
        (three().silent(3, Down), "h3:1 does not answer: start it"),
        (three().silent(3, Unreached), "and the network"),
        (
            three().set(3, ("disk", "state"), "full"),
            "h3:1 has a full disk",
        ),
        (
            three().set(1, ("disk", "state"), "stalled"),
            "a stalled disk",
        ),
        (three().set(3, ("raft", "stored"), 4), "it lacks 3 entries"),
        (
            three().set(3, ("node", "state"), "joining"),
            "the state joining",
        ),
        (
            three().set(3, ("node", "id"), "9"),
            "h3:1 has lost its data",
        ),
        (three().one(3, |it| it.follow(Some(3))), "claims to lead"),
        (three().role(3, Role::Spare), "only 2 of 3 nodes can vote"),
    ] {
        let found = cluster.is(Verdict::Degraded, advice).await;
        assert_eq!(found.failure_tolerance, Some(0), "{advice}");
    }
    let spare = || Cluster::new(4).role(4, Role::Spare);
    let empty = spare().set(4, ("raft", "stored"), 0);
    empty.is(Verdict::Healthy, "").await;
    let down = spare().silent(4, Down);
    down.is(Verdict::Degraded, "and survives the loss").await;
}

#[tokio::test]
async fn blocked_writers_and_a_failing_archive_cost_no_redundancy() {
    for (field, value) in [
        ("blocked", json!([{ "text": "session 7" }])),
        ("archive_error", json!("no bucket")),
        ("archive_pending", json!(true)),
    ] {
        let cluster = Cluster::new(3).one(1, |node| node.document[field] = value);
        let found = cluster.is(Verdict::Degraded, "h1:1 has").await;
        assert_eq!(found.failure_tolerance, Some(1), "{field}");
    }
}

#[tokio::test]
async fn disk_at_its_reserve_degrades_the_cluster() {
    let cluster = Cluster::new(3).set(2, ("disk", "growth_bytes"), 0);
    let found = cluster.is(Verdict::Degraded, "h2:1 has no room").await;
    assert_eq!(found.failure_tolerance, Some(1));
}

#[tokio::test]
async fn damaged_database_is_named_and_costs_the_redundancy() {
    let counted = || Cluster::new(3).set(2, ("disk", "damaged_count"), 1);
    let advice = "h2:1 has damaged databases: 1 in all";
    counted().is(Verdict::Degraded, advice).await;

    let named = counted().set(2, ("disk", "damaged"), json!(["app"]));
    let found = named.is(Verdict::Degraded, "databases: \"app\".").await;
    assert_eq!(found.failure_tolerance, Some(0));
}

#[tokio::test]
async fn kept_writes_degrade_a_cluster_that_has_its_redundancy() {
    let cluster = Cluster::new(3).set(2, ("disk", "diverged"), json!(["diverged-7"]));
    let found = cluster.is(Verdict::Degraded, "dqlite recover COPY").await;
    assert!(found.advice.contains("the folder diverged-7"), "{found:?}");
    assert_eq!(found.failure_tolerance, Some(1));
}

#[tokio::test]
async fn voter_at_its_memory_limit_is_no_lost_redundancy() {
    let cluster = Cluster::new(3).set(3, ("process", "rss"), 20);
    let found = cluster.is(Verdict::Degraded, "memory limit").await;
    assert_eq!(found.failure_tolerance, Some(1));
}

#[tokio::test]
async fn revoked_names_of_an_older_member_with_tls_are_reported_as_unchecked() {
    let empty = json!({ "digest": "00000000", "replicated": 0 });
    let cluster = Cluster::new(3).each(|node| node.document["revoked"] = empty.clone());
    let cluster = cluster.one(3, |node| {
        node.document["revoked"] = Value::Null;
        node.document["tls"] = json!({});
    });
    cluster.is(Verdict::Healthy, "whether tls_revoked").await;
}

#[tokio::test]
async fn member_that_accepts_a_revoked_name_degrades_the_cluster() {
    let revoked = |replicated: u64| {
        let list = json!({ "digest": "1", "replicated": replicated });
        Cluster::new(3).each(|node| node.document["revoked"] = list.clone())
    };
    let make_older = |node: &mut Node| node.document["revoked"] = Value::Null;

    revoked(1).is(Verdict::Healthy, "").await;
    let hidden = revoked(0).one(3, make_older);
    hidden.is(Verdict::Healthy, "not checked on h3:1").await;
    let empty = revoked(0).each(|node| node.document["revoked"]["digest"] = "00000000".into());
    let found = empty.one(3, make_older).is(Verdict::Healthy, "").await;
    assert!(!found.advice.contains("tls_revoked"), "{found:?}");
    let older = revoked(1).one(3, make_older);
    older.is(Verdict::Degraded, "still work on h3:1").await;
    let differing = revoked(0).set(3, ("revoked", "digest"), "2");
    let advice = "the revoked names differ between h1:1, h2:1 and h3:1";
    differing.is(Verdict::Degraded, advice).await;
}

#[tokio::test]
async fn leader_that_cannot_commit_names_who_lacks_its_entry() {
    let cluster = Cluster::new(3).set(1, ("test", "commit_error"), "no commit");
    let cluster = cluster.set(1, ("raft", "stored"), 8);
    let advice = "no commit; each of h2:1, h3:1 is behind: it lacks 1 entry";
    let found = cluster.is(Verdict::CannotCommit, advice).await;
    assert_eq!(found.can_commit, Some(false));
}

#[tokio::test]
async fn what_unmodified_nodes_do_not_tell_is_unknown() {
    let cluster = Cluster::new(3).unmodified();
    let found = cluster.is(Verdict::Healthy, "not checked on h1:1").await;
    assert_eq!(found.can_commit, None);
    let survey = cluster.surveyor(&["h1:1"]).look().await;
    let statistics = MemberHealth::all(&survey)[2].statistics();
    assert!(statistics.values().all(Value::is_null), "{statistics:?}");
}

#[tokio::test]
async fn members_of_different_versions_are_healthy_and_tell_them() {
    let cluster = Cluster::new(3).set(1, ("node", "version"), "0.5.0");
    let cluster = cluster.set(1, ("node", "build"), "0123456789ab");
    let cluster = cluster.set(2, ("node", "version"), "0.4.0");
    cluster.is(Verdict::Healthy, "").await;

    let survey = cluster.surveyor(&["h1:1"]).look().await;
    let members = MemberHealth::all(&survey);
    let (new, old) = (&members[0], &members[1]);
    assert_eq!(
        (new.version(), new.build()),
        (Some("0.5.0"), Some("0123456789ab"))
    );
    assert_eq!(old.version(), Some("0.4.0"));
}

#[tokio::test]
async fn silence_towards_the_caller_is_no_lost_majority() {
    let two_silent = |leader, kind| {
        let cluster = Cluster::new(3).led_by(leader);
        cluster.silent(2, kind).silent(3, kind)
    };
    for kind in [Down, Refusing, Unreached] {
        let cluster = two_silent(Some(2), kind);
        cluster.is(Verdict::Unknown, "h1:1 follows h2:1").await;
        let proved = two_silent(Some(1), kind);
        let found = proved.is(Verdict::Unknown, "the cluster commits").await;
        assert_eq!(
            (found.can_commit, found.failure_tolerance),
            (Some(true), None)
        );
    }
    let refusing = "refuses this connection: the reason";
    let one = Cluster::new(3).silent(3, Refusing);
    one.is(Verdict::Unknown, refusing).await;
    let outsider = two_silent(None, Refusing);
    outsider.is(Verdict::Unknown, refusing).await;
    let all = outsider.silent(1, Refusing);
    all.is(Verdict::Unreachable, "may be sound: the reason")
        .await;
    let electing = two_silent(None, Unreached).set(1, ("node", "state"), "ready");
    electing.is(Verdict::Unknown, "may be sound").await;
    let old_copy = two_silent(None, Down).set(1, ("node", "refusal"), "is an old copy");
    old_copy.is(Verdict::Unknown, "h1:1 is in the state").await;
    let stand_by = Cluster::new(4).role(4, Role::StandBy).led_by(None);
    let stand_by = (1..=3).fold(stand_by.unmodified(), |it, id| it.silent(id, Unreached));
    stand_by.is(Verdict::Unknown, "may be sound").await;
}

#[tokio::test]
async fn recovery_is_mentioned_only_if_no_majority_can_be_working() {
    let leaderless = |second, third| {
        let cluster = Cluster::new(3).led_by(None);
        cluster.silent(2, second).silent(3, third)
    };
    for (cluster, advice) in [
        (leaderless(Down, Down), "dqlite recover"),
        (leaderless(Down, Unreached), "dqlite recover"),
        (leaderless(Down, Down).unmodified(), "dqlite recover"),
        (leaderless(Unreached, Unreached), "the others may work"),
        (
            leaderless(Down, Down).set(1, ("node", "state"), "catching-up"),
            "dqlite recover",
        ),
    ] {
        cluster.is(Verdict::NoQuorum, advice).await;
    }
    let majority = Cluster::new(3).led_by(None).silent(3, Down);
    majority
        .is(Verdict::NoLeader, "2 of 3 voters respond")
        .await;
}

#[tokio::test]
async fn two_clusters_are_told_apart() {
    let by_id = Cluster::new(3).set(1, ("node", "cluster_id"), "a");
    let by_id = by_id.set(3, ("node", "cluster_id"), "b");
    let founded_again = Cluster::new(3).led_by(Some(2)).one(1, |node| {
        node.view.members.truncate(1);
        node.follow(Some(1));
    });
    let old_copy = Cluster::new(3).led_by(Some(2)).one(1, |node| {
        node.view.members[1].role = Role::Spare;
        node.view.members[2].role = Role::Spare;
        node.follow(Some(1));
    });
    let disjoint = Cluster::new(2).led_by(None);
    let disjoint = disjoint.one(1, |node| node.view.members.truncate(1));
    let disjoint = disjoint.one(2, |node| {
        node.view.members.remove(0);
        node.view.members[0].id = 1;
    });
    for cluster in [
        by_id,
        founded_again.unmodified(),
        old_copy,
        disjoint.unmodified(),
    ] {
        cluster.is(Verdict::TwoClusters, "h1:1 and h").await;
    }
}

#[tokio::test]
async fn addresses_that_the_leader_does_not_list_are_named() {
    let founded_again = Cluster::new(3).led_by(None).one(1, |node| {
        node.view.members.truncate(1);
        node.follow(Some(1));
    });
    let stray = "h2:1 counts itself a member";
    founded_again.is(Verdict::Degraded, stray).await;
    let alone = founded_again.silent(2, Down).silent(3, Down);
    alone
        .is(Verdict::Degraded, "no member has the address h2:1 or h3:1")
        .await;
}

#[tokio::test]
async fn members_are_remembered_when_the_first_address_goes() {
    let cluster = Cluster::new(3);
    let mut surveyor = cluster.surveyor(&["h1:1"]);
    surveyor.examine().await;
    let cluster = cluster.led_by(Some(2)).silent(1, Down);
    assert_eq!(surveyor.examine().await.1.verdict, Verdict::Degraded);
    cluster.silent(2, Down).silent(3, Down);
    assert_eq!(surveyor.examine().await.0.members.len(), 3);
}

#[tokio::test]
async fn idle_leader_is_not_made_to_commit_for_each_survey() {
    let cluster = Cluster::new(1);
    let mut surveyor = cluster.surveyor(&["h1:1"]);
    for _ in 0..3 {
        assert_eq!(surveyor.examine().await.1.can_commit, Some(true));
    }
    assert_eq!(cluster.0.lock()["h1:1"].commits, 1);
}

#[tokio::test]
async fn too_few_fixed_members_beside_elastic_ones_get_a_warning() {
    let with_elastic = |size| Cluster::new(size).set(size, ("node", "elastic"), true);
    let few = with_elastic(3);
    few.is(Verdict::Healthy, "only 2 of 3 members are fixed")
        .await;

    let enough = with_elastic(4).is(Verdict::Healthy, "commits").await;
    assert!(!enough.advice.contains("fixed"), "{enough:?}");
}
