//! Orders of faults that random runs seldom reach. The checks of each step apply here, too.

use std::time::Duration;

use dqlite_raft::{Change, Role};

use super::pages::check_roots;
use super::scenario::{Scenario, Versions};
use super::{Phase, World};

const LEADER: usize = 0;
const FOR_EVER: Duration = Duration::from_hours(1);

fn clusters() -> impl Iterator<Item = World> {
    clusters_of(3)
}

/// Idle clusters with good clocks, and with different timing.
fn clusters_of(members: usize) -> impl Iterator<Item = World> {
    let worlds = (0..).map(|seed| World::new(seed, Versions::Current, false));
    let fits =
        move |world: &World| world.scenario.members == members && world.scenario.has_good_clocks();
    worlds.filter(fits).take(30).map(|mut world| {
        world.form_cluster();
        world.phase = Phase::Quiet;
        world.run_until("the replicas have not caught up", World::is_caught_up);
        assert!(world.servers[LEADER].status().is_elected());
        world
    })
}

fn separate(world: &mut World, one: usize, other: usize) {
    world.network.link(one, other).cut = FOR_EVER;
    world.network.link(other, one).cut = FOR_EVER;
}

fn has_successor(world: &World) -> bool {
    (1..3).any(|server| world.servers[server].status().is_elected())
}

const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// Lets a read arrive at the leader. Returns its time, and true if the read need not wait.
fn read(world: &mut World) -> (Duration, bool) {
    let arrived = world.servers[LEADER].clock(world.now);
    let is_covered = world.servers[LEADER].running().raft.use_lease(arrived);
    world.settle(LEADER);
    (arrived, is_covered)
}

/// Delays the answers to the leader, which then asks for longer promises.
fn delay_answers(world: &mut World, delay: Duration) {
    (1..3).for_each(|voter| world.network.link(voter, LEADER).late = (FOR_EVER, delay));
}

#[test]
fn long_tier_refused_connections_elect_nobody_during_the_lease() {
    for (mut world, delay) in clusters().zip([0, 80].into_iter().cycle()) {
        delay_answers(&mut world, ms(delay));
        world.run_for(ms(600));
        read(&mut world);
        world.run_for(world.scenario.latency * 2);
        for voter in 1..3 {
            world.reject(voter, LEADER, FOR_EVER);
            separate(&mut world, LEADER, voter);
        }
        world.run_until("no successor", has_successor);
        world.run_for(ms(300));
    }
}

#[test]
fn long_tier_restarted_voter_keeps_its_promise_when_connections_are_refused() {
    for mut world in clusters() {
        separate(&mut world, LEADER, 2);
        delay_answers(&mut world, ms(80));
        world.run_for(ms(450));
        world.turn_off(1, Duration::ZERO);
        world.run_for(ms(40));
        world.reject(1, LEADER, FOR_EVER);
        separate(&mut world, LEADER, 1);
        world.run_until("no successor", has_successor);
        world.run_for(ms(300));
    }
}

#[test]
fn long_tier_regular_reads_never_wait_for_the_lease() {
    for mut world in clusters().filter(|world| world.scenario.latency <= ms(2)) {
        read(&mut world);
        for _ in 0..50 {
            world.run_for(ms(5));
            assert!(read(&mut world).1);
        }
    }
}

#[test]
fn long_tier_read_waits_for_one_round_trip_that_is_longer_than_the_lease() {
    for mut world in clusters() {
        delay_answers(&mut world, ms(100));
        world.run_for(ms(95));
        let (arrived, _) = read(&mut world);
        // No later request reaches a voter. A late message needs at most twice its delay.
        (1..3).for_each(|voter| world.network.link(LEADER, voter).cut = FOR_EVER);
        world.run_for(ms(200) + world.scenario.latency * 2);
        let leader = &world.servers[LEADER];
        assert!(leader.status().has_lease(arrived));
        assert!(!leader.status().has_lease(leader.clock(world.now)));
    }
}

#[test]
fn long_tier_restarted_voter_elects_nobody_during_the_lease() {
    for mut world in clusters() {
        separate(&mut world, LEADER, 2);
        world.run_for(ms(1000));
        separate(&mut world, LEADER, 1);
        world.turn_off(1, Duration::ZERO);
        world.run_until("no successor", has_successor);
        world.run_for(ms(300));
    }
}

#[test]
fn long_tier_late_message_of_a_failed_transfer_elects_nobody_during_the_lease() {
    for mut world in clusters() {
        let successor = world.servers[2].running().own.id;
        world.network.link(LEADER, 2).late = (world.now + ms(1), ms(450));
        world.network.link(2, LEADER).cut = FOR_EVER;
        let raft = &world.servers[LEADER].running().raft;
        raft.change(Change::Transfer(successor), Box::new(drop));
        // It keeps its leader while it waits for the message.
        world.servers[2].stalls.raft = world.now + ms(440);
        world.settle(LEADER);
        world.run_for(ms(430));
        separate(&mut world, LEADER, 1);
        separate(&mut world, LEADER, 2);
        world.run_until("no successor", has_successor);
        world.run_for(ms(300));
    }
}

#[test]
fn long_tier_voter_with_the_longer_log_and_the_older_term_is_elected() {
    for mut world in clusters() {
        (1..3).for_each(|other| separate(&mut world, LEADER, other));
        world.servers[LEADER].running().raft.barrier(Box::new(drop));
        // The others begin two terms, and may lose the first entry of each.
        for _ in 0..2 {
            for other in 1..3 {
                world.turn_off(other, Duration::ZERO);
                world.turn_on(other);
                world.servers[other].stalls.disk = FOR_EVER;
            }
            world.run_until("no successor", has_successor);
        }
        for server in 1..3 {
            let leads = world.servers[server].status().is_elected();
            world.turn_off(server, if leads { FOR_EVER } else { Duration::ZERO });
        }
        world.run_for(ms(1000));
        world.network.repair();
        let has_leader = |world: &World| world.servers.iter().any(|it| it.status().is_elected());
        world.run_until("two of three elect no leader", has_leader);
    }
}

/// The number of voters in the log of a server.
fn voters_known_to(world: &mut World, server: usize) -> usize {
    let members = world.servers[server].running().raft.topology().members;
    members.iter().filter(|it| it.role == Role::Voter).count()
}

#[test]
fn long_tier_new_voter_votes_although_it_lacks_its_promotion() {
    for mut world in clusters_of(4).take(10) {
        world.run_for(ms(300));
        let members = world.servers[LEADER].running().raft.topology().members;
        let stand_by = members.iter().find(|it| it.role == Role::StandBy);
        let id = stand_by.expect("the fourth member has a copy").id;
        let newcomer = (1..4).find(|it| world.servers[*it].id == Some(id)).unwrap();

        // Only the two former voters learn of the promotion. They need a third vote of four.
        separate(&mut world, LEADER, newcomer);
        let raft = &world.servers[LEADER].running().raft;
        raft.change(Change::Assign(id, Role::Voter), Box::new(drop));
        world.settle(LEADER);
        world.turn_off(LEADER, FOR_EVER);
        world.run_for(ms(100));
        for server in 1..4 {
            let expected = if server == newcomer { 3 } else { 4 };
            assert_eq!(voters_known_to(&mut world, server), expected);
        }

        let has_leader = |world: &World| world.servers.iter().any(|it| it.status().is_elected());
        world.run_until("three of four voters elect no leader", has_leader);
    }
}

#[test]
fn long_tier_candidate_that_cannot_win_raises_its_term_once() {
    for mut world in clusters() {
        let (term, candidate) = (
            world.servers[2].status().term,
            world.servers[2].running().own.id,
        );
        world.run_for(ms(300));
        separate(&mut world, 1, 2);
        world.network.link(2, LEADER).cut = FOR_EVER;
        let raft = &world.servers[LEADER].running().raft;
        raft.change(Change::Transfer(candidate), Box::new(drop));
        world.settle(LEADER);
        world.run_for(ms(3000));
        assert_eq!(world.servers[2].status().term, term + 1);
    }
}

#[test]
fn long_tier_entries_of_a_former_leader_never_count_as_those_of_its_successor() {
    for (mut world, lacks_majority) in clusters().zip([false, true].into_iter().cycle()) {
        world.run_for(ms(300));
        (1..3).for_each(|other| separate(&mut world, LEADER, other));
        let committed = world.servers[LEADER].status().committed;
        world.servers[LEADER].running().raft.barrier(Box::new(drop));
        world.settle(LEADER);
        world.run_for(ms(70));
        // A second entry stays unwritten, so the first one cannot be truncated.
        world.servers[LEADER].stalls.disk = FOR_EVER;
        let change = Change::Remove(world.servers[2].running().own.id);
        world.servers[LEADER]
            .running()
            .raft
            .change(change, Box::new(drop));
        world.settle(LEADER);
        if lacks_majority {
            world.servers[2].stalls.disk = FOR_EVER;
        }
        world.run_until("no successor", has_successor);
        world.network.repair();
        world.run_for(ms(1000));
        for server in &world.servers[..if lacks_majority { 3 } else { 1 }] {
            assert_eq!(server.status().committed, committed);
        }
    }
}

#[test]
fn long_tier_failed_call_of_a_checkpoint_harms_no_root() {
    let worlds = (0..)
        .step_by(2)
        .map(|seed| World::new(seed, Versions::Current, false));
    let is_busy = |it: &Scenario| it.config.snapshot_threshold == 3 && !it.splits_messages;
    for mut world in worlds.filter(|it| is_busy(&it.scenario)).take(5) {
        world.scenario.thresholds = &[0];
        world.form_cluster();
        for skipped in 0..40 {
            world.servers[1].disk.is_faulty = true;
            world.servers[1].disk.directory.fail_changes(skipped, 1);
            for _ in 0..10 {
                world.run_for(ms(20));
                check_roots(&world.servers[1].disk);
            }
            world.turn_off(1, Duration::ZERO);
            world.servers[1].disk.directory.heal();
            world.run_until("the cluster has not recovered", World::is_complete);
        }
    }
}
