//! Runs seeds. `DQLITE_SIM_SEED` repeats one and prints its events.

use std::env;
use std::time::{Duration, Instant};

use super::failover::{self, Cases};
use super::history::Counts;
use super::scenario::Versions;
use super::{permits, pressure, run, run_with, yielding};

fn setting(name: &str) -> Option<u64> {
    let text = env::var(name).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().expect(name))
}

/// Runs `DQLITE_SIM_SEEDS` seeds from `DQLITE_SIM_FIRST` on, but at most for `DQLITE_SIM_SECONDS`.
/// Returns their number.
fn run_seeds(default_count: u64, mut run_seed: impl FnMut(u64)) -> u64 {
    let first = setting("DQLITE_SIM_FIRST").unwrap_or(0);
    let step = setting("DQLITE_SIM_STEP").unwrap_or(1);
    let seeds = (0..setting("DQLITE_SIM_SEEDS").unwrap_or(default_count)).map(|n| first + n * step);
    let limit = setting("DQLITE_SIM_SECONDS").map_or(Duration::MAX, Duration::from_secs);

    let (begun, mut passed) = (Instant::now(), 0);
    for seed in seeds.take_while(|_| begun.elapsed() < limit) {
        // A failed assertion of raft ends the process, so the seed is printed before.
        print!("\rDQLITE_SIM_SEED={seed} ");
        std::io::Write::flush(&mut std::io::stdout()).unwrap();
        run_seed(seed);
        passed += 1;
    }
    passed
}

fn add_cases(total: &mut Cases, cases: Cases) {
    for (case, count) in cases {
        *total.entry(case).or_default() += count;
    }
}

/// `DQLITE_SIM_STEP=2` runs only the seeds with applications, or only the quicker ones without.
/// `DQLITE_SIM_FIRST=2 DQLITE_SIM_STEP=4` runs only those with a lasting fault of the storage.
#[test]
fn long_tier_clusters_keep_their_promises_under_faults() {
    if let Some(seed) = setting("DQLITE_SIM_SEED") {
        return println!("{:?}", run(seed, true).counts);
    }

    let mut total = Counts::default();
    let passed = run_seeds(30, |seed| total += run(seed, false).counts);
    println!("\n{passed} seeds have passed: {total:?}");
    assert!(total.writes > 0 && total.reads > 0 && total.faults > 0);
}

#[test]
fn long_tier_leaders_emerge_under_pressure() {
    if let Some(seed) = setting("DQLITE_SIM_SEED") {
        return println!("{:?}", pressure::run(seed, true).counts);
    }

    let mut total = Counts::default();
    let passed = run_seeds(30, |seed| total += pressure::run(seed, false).counts);
    println!("\n{passed} seeds have passed: {total:?}");
    assert!(total.writes > 0 && total.faults > 0);
}

#[test]
fn read_permits_miss_no_commit() {
    if let Some(seed) = setting("DQLITE_SIM_SEED") {
        return println!("{:?}", permits::run(seed, true).counts);
    }

    let mut total = Counts::default();
    let passed = run_seeds(4, |seed| total += permits::run(seed, false).counts);
    println!("\n{passed} seeds have passed: {total:?}");
    assert!(total.permitted_reads > 0 && total.tried_reads > 0 && total.doubtful_reads > 0);
}

#[test]
fn yielding_transactions_stay_serializable() {
    if let Some(seed) = setting("DQLITE_SIM_SEED") {
        return println!("{:?}", yielding::run(seed, true).counts);
    }

    let mut total = Counts::default();
    let passed = run_seeds(4, |seed| total += yielding::run(seed, false).counts);
    println!("\n{passed} seeds have passed: {total:?}");
    assert!(total.upgrades > 0 && total.conflicts > 0 && total.faults > 0);
}

#[test]
fn failovers_keep_their_promises() {
    if let Some(seed) = setting("DQLITE_SIM_SEED") {
        return println!("{:?}", failover::run(seed, true));
    }

    let mut total = Cases::new();
    let passed = run_seeds(30, |seed| add_cases(&mut total, failover::run(seed, false)));
    println!("\n{passed} seeds have passed: {total:#?}");
    assert!(total.contains_key("write"));
}

#[test]
fn long_tier_failovers_reach_each_case() {
    let cases = [
        "answer: absent, refused",
        "answer: absent, sent again",
        "answer: committed",
        "drain",
        "expired drain",
        "failed transfer",
        "near node refuses",
        "question without an answer",
        "read on a former leader",
        "reader ends without its near session",
        "second loss",
        "statement on the near node",
        "transaction begins again",
        "transaction moves",
        "transaction moves to a new session",
        "transfer",
        "unknown: gap",
        "unknown: older leader",
        "unknown: other cluster",
        "unknown: same leader",
        "unknown: timeout",
    ];

    let (mut total, mut seeds) = (Cases::new(), 0..2000);
    while let Some(missing) = cases.iter().find(|case| !total.contains_key(*case)) {
        let seed = seeds.next().expect(missing);
        add_cases(&mut total, failover::run(seed, false));
    }
}

#[test]
fn seed_repeats_its_failovers() {
    for seed in 0..5 {
        assert_eq!(failover::run(seed, false), failover::run(seed, false));
    }
}

/// The seeds 1 and 3 have applications, and the seed 2 has a lasting fault of the storage.
#[test]
fn first_seeds_pass() {
    let mut total = Counts::default();
    for seed in 0..4 {
        println!("DQLITE_SIM_SEED={seed}");
        total += run(seed, false).counts;
    }

    assert!(total.writes > 0 && total.reads > 0 && total.faults > 0);
    assert!(total.fresh_reads > 0);
}

#[test]
fn long_tier_seed_repeats_its_run() {
    for seed in 0..5 {
        let [first, second, other] = [seed, seed, seed + 1].map(|seed| run(seed, false));
        assert_eq!(first.fingerprint(), second.fingerprint());
        assert_ne!(first.fingerprint(), other.fingerprint());
    }
}

#[test]
fn long_tier_lasting_faults_fill_disks_and_lose_pages() {
    let mut total = Counts::default();
    let mut runs = (2..200).step_by(4).map(|seed| run(seed, false).counts);
    while [
        total.refusals,
        total.pauses_for_room,
        total.drops,
        total.rewrites,
    ]
    .contains(&0)
    {
        total += runs.next().expect("the faults have their effects");
    }
}

#[test]
fn long_tier_failing_disks_spoil_spills() {
    let mut runs = (2404..4800).step_by(8).map(|seed| run(seed, false).counts);
    assert!(runs.any(|counts| counts.bad_spills > 0));
}

#[test]
fn long_tier_replicas_are_checked_after_a_late_commit() {
    let commit_during_the_last_wait = 534;
    assert!(run(commit_during_the_last_wait, false).counts.writes > 0);
}

#[test]
fn long_tier_rare_storage_faults_have_a_way_out() {
    let first_page_behind_a_full_log = 10_510;
    let draft_of_a_dropped_database = 12_438;
    let drop_that_needs_the_reserve = 13_478;
    for seed in [
        first_page_behind_a_full_log,
        draft_of_a_dropped_database,
        drop_that_needs_the_reserve,
    ] {
        run_with(seed, Versions::Older, false);
    }
}

#[test]
fn long_tier_rare_storage_faults_with_differences_have_a_way_out() {
    let page_that_a_checkpoint_gives_up = 6226;
    let two_transactions_for_the_same_room = 9614;
    let partial_copy_from_the_time_of_read_errors = 11_154;
    let room_that_the_log_has_just_taken = 11_746;
    let truncation_on_a_full_disk = 23_494;
    let own_snapshot_before_an_installation = 17_006;
    let inner_nodes_of_an_installation = 48_974;
    let truncation_without_spare_segments = 77_834;
    let first_entry_behind_a_snapshot = 152_176;
    let committed_append_on_a_full_disk = 104_566;
    let reference_to_a_first_page_in_bad_sectors = 130_742;
    for seed in [
        page_that_a_checkpoint_gives_up,
        two_transactions_for_the_same_room,
        partial_copy_from_the_time_of_read_errors,
        room_that_the_log_has_just_taken,
        truncation_on_a_full_disk,
        own_snapshot_before_an_installation,
        inner_nodes_of_an_installation,
        truncation_without_spare_segments,
        first_entry_behind_a_snapshot,
        committed_append_on_a_full_disk,
        reference_to_a_first_page_in_bad_sectors,
    ] {
        run(seed, false);
    }
}

#[test]
fn long_tier_applications_lose_leases_and_jobs() {
    let mut total = Counts::default();
    let mut runs = (1..40).step_by(2).map(|seed| run(seed, false).counts);
    while total.takeovers == 0 || total.lost_jobs == 0 || total.jobs == 0 {
        total += runs.next().expect("frozen programs lose what they hold");
    }
}
