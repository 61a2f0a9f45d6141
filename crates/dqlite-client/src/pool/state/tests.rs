//! The pool state compared with a simple model.

use std::collections::{HashMap, HashSet};

use proptest::prelude::*;

use super::*;

const LIMITS: PoolLimits = PoolLimits {
    min: 1,
    max: 3,
    waiting_max: 4,
    idle_timeout: Duration::from_mins(1),
    lifetime: Duration::from_mins(5),
    check_after: Duration::from_secs(5),
};

/// A simulated connection: its number, and the leader at the time it was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct SimulatedConnection {
    number: u64,
    leader: u64,
}

struct PoolModel {
    state: PoolState<SimulatedConnection>,
    now: Instant,
    leader: u64,
    leader_uncertain: bool,
    numbers: u64,
    out: HashMap<u64, Slot<SimulatedConnection>>,
    permits: usize,
    waiters: Vec<WaiterId>,
    closed: HashSet<u64>,
}

fn validity_of(
    leader: u64,
    leader_uncertain: bool,
) -> impl Fn(&Slot<SimulatedConnection>) -> ConnectionValidity {
    move |slot| {
        if slot.connection.leader != leader {
            ConnectionValidity::Invalid
        } else if leader_uncertain {
            ConnectionValidity::MustCheck
        } else {
            ConnectionValidity::Valid
        }
    }
}

impl PoolModel {
    fn new() -> Self {
        Self {
            state: PoolState::new(LIMITS),
            now: Instant::now(),
            leader: 0,
            leader_uncertain: false,
            numbers: 0,
            out: HashMap::new(),
            permits: 0,
            waiters: Vec::new(),
            closed: HashSet::new(),
        }
    }

    fn validity_of(&self) -> impl Fn(&Slot<SimulatedConnection>) -> ConnectionValidity + use<> {
        validity_of(self.leader, self.leader_uncertain)
    }

    fn actions(&mut self, actions: PendingActions<SimulatedConnection>) {
        for connection in actions.run() {
            assert!(
                !self.out.contains_key(&connection.number),
                "closed while lent"
            );
            assert!(self.closed.insert(connection.number), "closed twice");
        }
    }

    fn granted(&mut self, grant: Grant<SimulatedConnection>) {
        let slot = match grant {
            Grant::Open => {
                self.permits += 1;
                return;
            }
            Grant::Lend(slot) => {
                assert_eq!(slot.connection.leader, self.leader, "of a former leader");
                slot
            }
            Grant::Check(slot) => slot,
        };
        let number = slot.connection.number;
        assert!(!self.closed.contains(&number), "lent after its end");
        assert!(self.out.insert(number, slot).is_none(), "lent twice");
    }

    fn ask(&mut self) {
        let (ask, actions) = self.state.ask(Waker::noop(), self.now, self.validity_of());
        self.actions(actions);
        match ask {
            AcquireStep::Granted(grant) => {
                assert!(self.waiters.is_empty(), "served before who waits");
                self.granted(grant);
            }
            AcquireStep::Wait(waiter_id) => self.waiters.push(waiter_id),
            AcquireStep::Full => assert!(self.waiters.len() >= LIMITS.waiting_max),
            AcquireStep::Closed => assert!(self.state.status().is_closed),
        }
    }

    /// All waiting callers poll, in any order. Only the first ones may get a result.
    fn look(&mut self, from: usize) {
        let mut served = vec![false; self.waiters.len()];
        let tickets = self.waiters.clone();
        for at in (0..tickets.len()).map(|at| (at + from) % tickets.len()) {
            match self.state.poll(tickets[at], Waker::noop()) {
                Poll::Pending => {}
                Poll::Ready(grant) => {
                    served[at] = true;
                    if let Some(grant) = grant {
                        self.granted(grant);
                    }
                }
            }
        }
        let first = served.iter().position(|served| !served);
        let later = served.iter().skip(first.unwrap_or(served.len()));
        assert_eq!(later.filter(|served| **served).count(), 0, "out of turn");
        let mut served = served.iter();
        self.waiters.retain(|_| !served.next().expect("as many"));
    }

    fn slot(&mut self) -> Slot<SimulatedConnection> {
        self.numbers += 1;
        let connection = SimulatedConnection {
            number: self.numbers,
            leader: self.leader,
        };
        Slot::new(connection, Some(0), self.now, self.now + LIMITS.lifetime)
    }

    fn take_out(&mut self, at: usize) -> Option<Slot<SimulatedConnection>> {
        let mut numbers: Vec<_> = self.out.keys().copied().collect();
        numbers.sort_unstable();
        let number = numbers.get(at % numbers.len().max(1))?;
        self.out.remove(number)
    }

    fn act(&mut self, act: &Act) {
        let (now, validity_of) = (self.now, self.validity_of());
        match *act {
            Act::AcquireStep => self.ask(),
            Act::Look(from) => self.look(from),
            Act::Cancel(at) if !self.waiters.is_empty() => {
                let waiter_id = self.waiters.remove(at % self.waiters.len());
                let actions = self.state.cancel(waiter_id, now, validity_of);
                self.actions(actions);
            }
            Act::GiveBack(at) => {
                if let Some(slot) = self.take_out(at) {
                    let actions = self.state.give_back(slot, now, validity_of);
                    self.actions(actions);
                }
            }
            Act::Lose(at) => {
                if let Some(slot) = self.take_out(at) {
                    self.closed.insert(slot.connection.number);
                    let actions = self.state.lost(now, validity_of);
                    self.actions(actions);
                }
            }
            Act::Replace(at) => {
                if let Some(slot) = self.take_out(at) {
                    self.closed.insert(slot.connection.number);
                    self.state.reopen();
                    self.permits += 1;
                }
            }
            Act::Opened(add_idle) if self.permits > 0 => {
                self.permits -= 1;
                let slot = self.slot();
                if add_idle {
                    let actions = self.state.add_idle(slot, now, validity_of);
                    self.actions(actions);
                } else {
                    self.state.opened();
                    self.out.insert(slot.connection.number, slot);
                }
            }
            Act::NotOpened if self.permits > 0 => {
                self.permits -= 1;
                let actions = self.state.not_opened(now, validity_of);
                self.actions(actions);
            }
            Act::Tend => {
                let (missing, actions) = self.state.run_maintenance(now, validity_of);
                self.permits += missing;
                self.actions(actions);
            }
            Act::NewLeader => self.leader += 1,
            Act::Doubt(leader_uncertain) => self.leader_uncertain = leader_uncertain,
            Act::Pass(seconds) => self.now += Duration::from_secs(seconds),
            Act::Shut => {
                let actions = self.state.close_idle();
                self.actions(actions);
            }
            _ => {}
        }
    }

    /// Invariants that hold after all waiting callers have polled.
    fn check(&self) {
        let status = self.state.status();
        assert!(status.size <= LIMITS.max);
        assert_eq!(status.size, status.idle + status.lent + status.opening);
        assert_eq!(
            (status.lent, status.opening),
            (self.out.len(), self.permits)
        );
        assert_eq!(status.waiting, self.waiters.len());
        assert!(status.waiting <= LIMITS.waiting_max);
        let free = status.idle > 0 || status.size < LIMITS.max;
        assert!(
            !(free && status.waiting > 0),
            "waits for nothing: {status:?}"
        );
        let alive = self.numbers - status.closed_total;
        assert_eq!(alive, (status.idle + status.lent) as u64, "{status:?}");
        assert!(!status.is_closed || status.idle == 0);
    }
}

#[derive(Clone, Debug)]
enum Act {
    AcquireStep,
    Look(usize),
    Cancel(usize),
    GiveBack(usize),
    Lose(usize),
    Replace(usize),
    Opened(bool),
    NotOpened,
    Tend,
    NewLeader,
    Doubt(bool),
    Pass(u64),
    Shut,
}

fn act() -> impl Strategy<Value = Act> {
    prop_oneof![
        8 => Just(Act::AcquireStep),
        4 => (0..8_usize).prop_map(Act::Look),
        2 => (0..8_usize).prop_map(Act::Cancel),
        6 => (0..8_usize).prop_map(Act::GiveBack),
        2 => (0..8_usize).prop_map(Act::Lose),
        1 => (0..8_usize).prop_map(Act::Replace),
        6 => any::<bool>().prop_map(Act::Opened),
        1 => Just(Act::NotOpened),
        2 => Just(Act::Tend),
        1 => Just(Act::NewLeader),
        1 => any::<bool>().prop_map(Act::Doubt),
        2 => (0..200_u64).prop_map(Act::Pass),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    /// For any sequence of actions: no connection is handed out twice, after its end or out of
    /// order, none leaks, and no caller waits while there is room.
    #[test]
    fn connections_are_never_shared(
        acts in prop::collection::vec(act(), 1..80),
        close_idle in prop::option::of(0..80_usize),
    ) {
        let mut model = PoolModel::new();
        for (at, act) in acts.iter().enumerate() {
            if close_idle == Some(at) {
                model.act(&Act::Shut);
            }
            model.act(act);
            model.look(0);
            model.check();
        }
        model.act(&Act::Shut);
        model.look(0);
        while !model.out.is_empty() || model.permits > 0 {
            model.act(&Act::GiveBack(0));
            model.act(&Act::NotOpened);
        }
        prop_assert_eq!(model.state.status().size, 0);
        prop_assert_eq!(model.closed.len() as u64, model.numbers);
        prop_assert!(model.state.drained(Waker::noop()).is_ready());
    }
}

#[test]
fn waiters_are_fifo_and_bounded() {
    let mut model = PoolModel::new();
    for _ in 0..LIMITS.max {
        model.ask();
        model.act(&Act::Opened(false));
    }
    for _ in 0..LIMITS.waiting_max {
        model.ask();
    }
    assert_eq!(model.waiters.len(), LIMITS.waiting_max);
    model.ask();
    assert_eq!(model.waiters.len(), LIMITS.waiting_max, "turned away");
    let second = model.waiters[1];
    model.act(&Act::GiveBack(0));
    assert!(model.state.poll(second, Waker::noop()).is_pending());
    model.look(3);
    assert_eq!(model.waiters[0], second);
    model.act(&Act::Lose(0));
    model.look(0);
    assert_eq!(
        (model.permits, model.waiters.len()),
        (1, LIMITS.waiting_max - 2)
    );
}

/// Asks for a connection that is granted at once.
fn grant(model: &mut PoolModel) -> Grant<SimulatedConnection> {
    let (ask, actions) = model
        .state
        .ask(Waker::noop(), model.now, model.validity_of());
    model.actions(actions);
    match ask {
        AcquireStep::Granted(grant) => grant,
        other => panic!("{other:?}"),
    }
}

/// A pool with one idle connection.
fn with_idle_connection() -> PoolModel {
    let mut model = PoolModel::new();
    model.ask();
    model.act(&Act::Opened(false));
    model.act(&Act::GiveBack(0));
    model
}

#[test]
fn idle_connection_is_checked() {
    let mut model = with_idle_connection();
    model.now += LIMITS.check_after;
    let Grant::Check(slot) = grant(&mut model) else {
        panic!("it was idle for long");
    };
    model.out.insert(slot.connection.number, slot);
    model.act(&Act::GiveBack(0));
    model.leader_uncertain = true;
    let Grant::Check(_) = grant(&mut model) else {
        panic!("its server may not lead any more");
    };
}

#[test]
fn old_connection_is_closed() {
    let mut model = with_idle_connection();
    model.now += LIMITS.lifetime;
    let Grant::Open = grant(&mut model) else {
        panic!("it is too old");
    };
    assert_eq!(model.closed.len(), 1);
}

#[test]
fn surplus_idle_connections_are_closed() {
    let mut model = PoolModel::new();
    for _ in 0..LIMITS.max {
        model.ask();
        model.act(&Act::Opened(false));
    }
    for _ in 0..LIMITS.max {
        model.act(&Act::GiveBack(0));
    }
    model.now += LIMITS.idle_timeout;
    model.act(&Act::Tend);
    assert_eq!(model.state.status().size, LIMITS.min);
    model.leader += 1;
    model.act(&Act::Tend);
    let status = model.state.status();
    assert_eq!((status.idle, status.opening), (0, LIMITS.min), "replaced");
    assert_eq!(status.retired_total, 1);
}

#[test]
fn smaller_maximum_closes_idle_connections_first_and_others_at_their_return() {
    let mut model = PoolModel::new();
    for _ in 0..LIMITS.max {
        model.ask();
        model.act(&Act::Opened(false));
    }
    model.act(&Act::GiveBack(0));
    let smaller = PoolLimits { max: 1, ..LIMITS };
    let actions = model
        .state
        .set_limits(smaller, model.now, model.validity_of());
    model.actions(actions);
    assert_eq!((model.closed.len(), model.state.status().size), (1, 2));
    model.act(&Act::GiveBack(0));
    model.act(&Act::GiveBack(0));
    assert_eq!((model.closed.len(), model.state.status().idle), (2, 1));
}
