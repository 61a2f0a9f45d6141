//! Deterministic simulation of the async client with a cluster. The network and the clock are those
//! of turmoil, and one seed decides everything: leader changes, network partitions, slow and
//! crashed nodes, lost connections.
//!
//! Invariants:
//!
//! - an acknowledged write is applied exactly once;
//! - a write that failed as not sent or refused is not applied;
//! - no write is applied twice, even if its outcome is unknown;
//! - every call returns by its deadline;
//! - a pool hands out no connection to a former leader, and gets all connections back.
//!
//! Some nodes support INTERRUPT, as ours do, others do not. Injected bugs show that the checks find
//! a violation.
//!
//! `DQLITE_SIM_SEEDS` sets the number of seeds. `DQLITE_SIM_SEED` runs only that seed.

mod client;
mod server;
mod world;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use client::{ReportedOutcome, SharedRecord};
use world::{InjectedBug, NODES, Shared, World, host, lock};

/// The default number of seeds.
const SEEDS: u64 = 1000;
/// The time in which faults occur.
const FAULT_PERIOD_MS: u64 = 3000;
const MAX_FAILURES: usize = 10;
/// An injected bug must be found within this number of seeds.
const BUG_SEEDS: u64 = 200;

/// Events in the simulation.
#[derive(Clone, Copy, Debug)]
enum Event {
    /// The cluster has no leader.
    Depose,
    Elect(usize),
    InformNodes,
    /// Isolates a node from the other nodes.
    Cut(usize),
    Join(usize),
    /// Isolates a node from the clients. Data in transit is lost.
    Part(usize),
    Repair(usize),
    /// Delays all traffic between the clients and a node.
    Hold(usize),
    Release(usize),
    Slow(usize, u64),
    Crash(usize),
    Bounce(usize),
}

/// The events by millisecond. All faults are repaired at the end.
fn plan(seed: u64) -> BTreeMap<u64, Vec<Event>> {
    let mut random = fastrand::Rng::with_seed(seed ^ 0x5eed);
    let mut plan: BTreeMap<u64, Vec<Event>> = BTreeMap::new();
    let mut at = random.u64(0..300);
    while at < FAULT_PERIOD_MS {
        let node = random.usize(..NODES);
        let lasts = at + random.u64(20..900);
        let mut put = |at: u64, event| plan.entry(at).or_default().push(event);
        match random.u8(0..8) {
            0..3 => {
                put(at, Event::Depose);
                put(at + 100 + lasts % 300, Event::Elect(node));
                put(at + 150 + lasts % 500, Event::InformNodes);
            }
            3 => {
                put(at, Event::Cut(node));
                put(at + 100, Event::Elect((node + 1) % NODES));
                put(at + 160, Event::InformNodes);
                put(lasts + 200, Event::Join(node));
            }
            4 => {
                put(at, Event::Part(node));
                put(lasts, Event::Repair(node));
            }
            5 => {
                put(at, Event::Hold(node));
                put(lasts, Event::Release(node));
            }
            6 => {
                put(at, Event::Slow(node, lasts % 700));
                put(lasts, Event::Slow(node, 0));
            }
            _ => {
                put(at, Event::Crash(node));
                put(at + 200, Event::Elect((node + 1) % NODES));
                put(at + 260, Event::InformNodes);
                put(lasts + 300, Event::Bounce(node));
            }
        }
        at += random.u64(100..900);
    }
    let peace = FAULT_PERIOD_MS + 1500;
    for node in 0..NODES {
        let end = [
            Event::Bounce(node),
            Event::Repair(node),
            Event::Release(node),
        ];
        plan.entry(peace).or_default().extend(end);
        let end = [Event::Join(node), Event::Slow(node, 0)];
        plan.entry(peace).or_default().extend(end);
    }
    let end = [Event::Elect(random.usize(..NODES)), Event::InformNodes];
    plan.entry(peace).or_default().extend(end);
    plan
}

fn apply_fault(sim: &mut turmoil::Sim<'_>, world: &Shared, event: Event) {
    lock(world).note("event", event_number(event));
    match event {
        Event::Depose => lock(world).depose(),
        Event::Elect(node) => {
            let mut world = lock(world);
            if !world.nodes[node].is_cut {
                world.elect(node);
            }
        }
        Event::InformNodes => lock(world).inform_nodes(),
        Event::Cut(node) => lock(world).nodes[node].is_cut = true,
        Event::Join(node) => {
            let mut world = lock(world);
            world.nodes[node].is_cut = false;
            world.inform_nodes();
        }
        Event::Part(node) => sim.partition("client", host(node)),
        Event::Repair(node) => sim.repair("client", host(node)),
        Event::Hold(node) => sim.hold("client", host(node)),
        Event::Release(node) => sim.release("client", host(node)),
        Event::Slow(node, pause) => lock(world).nodes[node].pause = Duration::from_millis(pause),
        Event::Crash(node) => {
            {
                let mut world = lock(world);
                if world.leader == Some(node) {
                    world.depose();
                }
            }
            sim.crash(host(node));
        }
        Event::Bounce(node) => {
            if !sim.is_host_running(host(node)) {
                sim.bounce(host(node));
            }
        }
    }
}

fn event_number(event: Event) -> u64 {
    format!("{event:?}").bytes().map(u64::from).sum()
}

/// The result of a run.
#[derive(Debug, PartialEq, Eq)]
struct Report {
    trace: u64,
    events: u64,
    acknowledged: usize,
    refused: usize,
    unknown: usize,
    complaints: Vec<String>,
}

/// Runs one seed.
fn play(seed: u64) -> Report {
    play_with(seed, InjectedBug::None)
}

/// Runs one seed with an injected bug.
fn play_with(seed: u64, bug: InjectedBug) -> Report {
    fastrand::seed(seed);
    let world: Shared = Arc::new(Mutex::new(World::new(seed)));
    lock(&world).bug = bug;
    let record = SharedRecord::default();
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .tick_duration(Duration::from_millis(10))
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(Duration::from_millis(30))
        .simulation_duration(Duration::from_mins(5))
        .tcp_capacity(1024)
        .build();
    for node in 0..NODES {
        let world = Shared::clone(&world);
        sim.host(host(node), move || server::run(node, Shared::clone(&world)));
    }
    sim.client(
        "client",
        client::run(seed, Shared::clone(&world), SharedRecord::clone(&record)),
    );
    let mut plan = plan(seed);
    let mut ended = Ok(false);
    while let Ok(false) = ended {
        let now = u64::try_from(sim.elapsed().as_millis()).unwrap_or(u64::MAX);
        while let Some(due) = plan.first_entry().filter(|due| *due.key() <= now) {
            for event in due.remove() {
                apply_fault(&mut sim, &world, event);
            }
        }
        ended = sim.step();
    }
    let mut report = check_invariants(&world, &record);
    if let Err(error) = ended {
        report
            .complaints
            .push(format!("the simulation ended: {error}"));
    }
    report
}

/// Compares the reported outcomes with the applied writes.
fn check_invariants(world: &Shared, record: &SharedRecord) -> Report {
    let (world, record) = (lock(world), record.lock().expect("no caller panicked"));
    let mut complaints = record.complaints.clone();
    let mut count = [0; 3];
    for (op, told, how) in &record.told {
        let applied = world.applied.get(op).copied().unwrap_or_default();
        let (kind, fits) = match told {
            ReportedOutcome::Done => (0, applied == 1),
            ReportedOutcome::NotDone => (1, applied == 0),
            ReportedOutcome::Unknown => (2, applied <= 1),
        };
        count[kind] += 1;
        if !fits {
            complaints.push(format!(
                "write {op} was applied {applied} times, but {told:?}: {how}"
            ));
        }
    }
    let [acknowledged, refused, unknown] = count;
    Report {
        trace: world.trace,
        events: world.events,
        acknowledged,
        refused,
        unknown,
        complaints,
    }
}

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().expect("a number"))
}

#[test]
fn long_tier_writes_are_never_lost_or_duplicated() {
    if let Some(seed) = number("DQLITE_SIM_SEED") {
        let report = play(seed);
        assert!(report.complaints.is_empty(), "{report:#?}");
        return;
    }
    let seeds = number("DQLITE_SIM_SEEDS").unwrap_or(SEEDS);
    let (next, failures) = (AtomicU64::new(0), Mutex::new(Vec::new()));
    let totals = Mutex::new([0; 3]);
    let started = Instant::now();
    let work = || {
        while failures.lock().expect("no panic here").len() < MAX_FAILURES {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds {
                return;
            }
            let complaints = match catch_unwind(AssertUnwindSafe(|| play(seed))) {
                Ok(report) => {
                    let mut totals = totals.lock().expect("no panic here");
                    totals[0] += report.acknowledged;
                    totals[1] += report.refused;
                    totals[2] += report.unknown;
                    report.complaints
                }
                Err(_) => vec!["panicked".to_owned()],
            };
            if !complaints.is_empty() {
                let failure = (seed, complaints);
                failures.lock().expect("no panic here").push(failure);
            }
        }
    };
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(work);
        }
    });
    let [acknowledged, refused, unknown] = totals.into_inner().expect("no panic here");
    eprintln!(
        "{seeds} seeds in {:.1} s: {acknowledged} writes acknowledged, {refused} refused, \
         {unknown} unknown",
        started.elapsed().as_secs_f64()
    );
    let failures = failures.into_inner().expect("no panic here");
    for (seed, complaints) in &failures {
        eprintln!("seed {seed} (again with DQLITE_SIM_SEED={seed}):");
        for complaint in complaints {
            eprintln!("    {complaint}");
        }
    }
    assert!(failures.is_empty(), "{} seeds failed", failures.len());
    assert!(seeds < 100 || acknowledged > 10 * usize::try_from(seeds).expect("small"));
}

/// Each injected bug must be found within a few seeds.
#[test]
fn long_tier_simulation_detects_injected_bugs() {
    for bug in [
        InjectedBug::RetriesUnknown,
        InjectedBug::UnknownMeansFailed,
        InjectedBug::UnknownMeansApplied,
        InjectedBug::InterruptsAppliedWrite,
        InjectedBug::IgnoresDeadline,
    ] {
        let found = (0..BUG_SEEDS).find(|seed| !play_with(*seed, bug).complaints.is_empty());
        eprintln!("{bug:?} is found by seed {found:?}");
        assert!(found.is_some(), "{bug:?} is not found by {BUG_SEEDS} seeds");
    }
}

#[test]
fn long_tier_simulation_is_deterministic() {
    for seed in 0..5 {
        assert_eq!(play(seed), play(seed), "seed {seed}");
    }
}
