//! Leases and job queues in both modes. They run on an upstream node, so their waits poll.

use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use dqlite_client::blocking::{self, Connection, Pool};
use dqlite_client::internal::coordination::calls::{Action, Call, Ending, Finish, Trouble};
use dqlite_client::internal::coordination::holder::Holder;
use dqlite_client::internal::coordination::queue::attempts::{CLAIM, UNCLAIM};
use dqlite_client::{Config, ErrorKind, Job, JobState, PutOptions, QueueOptions, connect, pool};
use dqlite_proto::Value::{Integer, Null};
use dqlite_testkit::stock_cluster::{StockNode, StockOptions};

const HOUR: Duration = Duration::from_hours(1);
const TTL: Duration = Duration::from_millis(200);

fn node() -> (StockNode, Config) {
    let node = StockNode::start(&StockOptions::default()).expect("a node");
    let config = Config::parse(&node.address).expect("an address");
    (node, config.with_connect_timeout(Duration::from_mins(1)))
}

#[test]
fn dropped_lease_goes_to_the_waiter() {
    let (_node, config) = node();
    let pool = Pool::new(&config, pool::Options::default()).unwrap();
    let first = pool.lease("a", HOUR).unwrap();
    assert!(first.is_held());
    assert!(pool.try_lease("a", HOUR, TTL).unwrap().is_none());
    let second = thread::scope(|scope| {
        let waiter = scope.spawn(|| pool.lease("a", TTL).unwrap());
        drop(first);
        waiter.join().unwrap()
    });
    assert_eq!(second.token(), 2);
    let renewals = "SELECT renewals FROM _dqlite_leases";
    while pool.query_scalar::<i64>(renewals, ()).unwrap() < 2 {
        thread::sleep(TTL / 4);
    }
    second.release().unwrap();
    let error = pool.lease("a", Duration::ZERO).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Usage);
}

#[test]
fn job_completes_in_a_transaction_of_a_pool() {
    let (_node, config) = node();
    let pool = Pool::new(&config, pool::Options::default().with_max(1)).unwrap();
    let mut queue = pool.queue("a");
    let id = queue.put(&mut *pool.get().unwrap(), 1).unwrap();
    let job = queue.get(HOUR).unwrap().unwrap();
    let mut transaction = job.transaction_in(&pool).unwrap();
    transaction.execute("CREATE TABLE t (x)", ()).unwrap();
    transaction.commit().unwrap();
    let mut connection = pool.get().unwrap();
    assert_eq!(connection.query("SELECT * FROM t", ()).unwrap(), []);
    let found = queue.find(&mut *connection, id).unwrap();
    assert!(found.is_none_or(|job| job.state == JobState::Done));
}

/// The blocking calls of the successor freeze the runtime, and so its renewals.
#[tokio::test]
async fn frozen_holder_and_frozen_worker_cannot_commit() {
    let (_node, config) = node();
    let mut frozen = connect(&config).await.unwrap();
    let options = QueueOptions::default().with_ttl(TTL).with_backoff(TTL / 10);
    let mut queue = frozen.queue("q").with_options(options);
    queue.put(&mut frozen, "x").await.unwrap();
    let job = queue.get(HOUR).await.unwrap().unwrap();
    let lease = frozen.lease("a", TTL).await.unwrap();

    let mut successor = Connection::open(&config).unwrap();
    let next_lease = successor.lease("a", HOUR).unwrap();
    let mut queue = successor.queue("q").with_options(options.with_ttl(HOUR));
    let next_job = queue.get(HOUR).unwrap().unwrap();
    assert_eq!((next_lease.token(), next_job.attempt()), (2, 2));

    let error = lease.transaction(&mut frozen).await.unwrap_err();
    assert_eq!(
        (error.kind(), lease.is_held()),
        (ErrorKind::LeaseLost, false)
    );
    let error = job.transaction(&mut frozen).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::LeaseLost);
    frozen.query("SELECT 1", ()).await.unwrap(); // after the rollbacks
    let transaction = next_lease.transaction(&mut successor).unwrap();
    transaction.commit().unwrap();
    next_job.complete(&mut successor).unwrap();
}

#[test]
fn jobs_follow_their_transactions() {
    let (_node, config) = node();
    let db = &mut Connection::open(&config).unwrap();
    db.execute("CREATE TABLE log (what)", ()).unwrap();
    let options = QueueOptions::default().with_attempts(2);
    let mut queue = db
        .queue("q")
        .with_options(options.with_backoff(Duration::ZERO));
    let mut transaction = db.transaction().unwrap();
    queue.put(&mut transaction, "rolled back").unwrap();
    transaction.rollback().unwrap();
    assert!(queue.get(Duration::ZERO).unwrap().is_none());

    let low = queue.put(db, "low").unwrap();
    let urgent = PutOptions::default().with_priority(1).with_key("k");
    let high = queue.put_with(db, "high", urgent).unwrap().unwrap();
    assert_eq!(queue.put_with(db, "again", urgent).unwrap(), None);
    for commits in [false, false, true] {
        let job = queue.get(HOUR).unwrap().unwrap();
        let payload: String = job.payload().unwrap();
        let mut transaction = job.transaction(db).unwrap();
        let insert = "INSERT INTO log VALUES (?)";
        transaction.execute(insert, (payload,)).unwrap();
        if commits {
            transaction.commit().unwrap();
        }
    }
    let log: Vec<String> = db.query_as("SELECT * FROM log", ()).unwrap();
    assert_eq!(log, ["low"]);
    assert_eq!(queue.find(db, low).unwrap().unwrap().state, JobState::Done);
    assert_eq!(queue.dead_letters(db, 10).unwrap()[0].id, high);
    assert!(queue.retry(db, high).unwrap());
    queue.get(HOUR).unwrap().unwrap().reject("useless").unwrap();
    let dead = queue.find(db, high).unwrap().unwrap();
    assert_eq!((dead.state, dead.attempt), (JobState::Dead, 1));

    queue.schedule(db, "tick", 7, TTL, Duration::ZERO).unwrap();
    let job = queue.get(HOUR).unwrap().unwrap();
    assert_eq!(job.payload::<i64>().unwrap(), 7);
    assert!(queue.unschedule(db, "tick").unwrap());
    let error = queue.put(db, vec![0_u8; 2 << 20]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Convert);
}

#[test]
fn all_jobs_of_a_worker_are_renewed_after_its_queue_is_dropped() {
    let (_node, config) = node();
    let mut connection = Connection::open(&config).unwrap();
    let options = QueueOptions::default().with_ttl(TTL);
    let mut queue = connection.queue("q").with_options(options);
    // An upstream node would refuse a put during a renewal.
    let ids = [1, 2, 3].map(|payload| queue.put(&mut connection, payload).unwrap());
    let jobs = ids.map(|_| queue.get(HOUR).unwrap().unwrap());
    drop(queue);
    let [first, second, third] = jobs;
    second.complete(&mut connection).unwrap();
    let renewed = "SELECT count(*) FROM _dqlite_jobs WHERE due_at > started_at + 2 * grace_ms";
    let deadline = Instant::now() + Duration::from_mins(1);
    while connection.query_scalar::<i64>(renewed, ()).unwrap() < 2 {
        assert!(Instant::now() < deadline, "a claim is not renewed");
        thread::sleep(TTL / 4);
    }
    first.complete(&mut connection).unwrap();
    third.complete(&mut connection).unwrap();
}

#[tokio::test]
async fn worker_learns_of_a_cancellation_and_of_its_timeout() {
    let (_node, config) = node();
    let db = &mut connect(&config).await.unwrap();
    let options = QueueOptions::default().with_attempts(1);
    let mut timed = db.queue("a").with_options(options.with_timeout(TTL));
    let mut cancelled = db.queue("b").with_options(options.with_ttl(TTL));
    let ids = [
        timed.put(db, 1).await.unwrap(),
        cancelled.put(db, 2).await.unwrap(),
    ];
    assert!(timed.pause(db).await.unwrap() && timed.get(TTL).await.unwrap().is_none());
    assert!(timed.resume(db).await.unwrap());
    let job = cancelled.get(HOUR).await.unwrap().unwrap();
    assert!(cancelled.cancel(db, ids[1]).await.unwrap());
    let jobs = [job, timed.get(HOUR).await.unwrap().unwrap()];
    let deadline = Instant::now() + Duration::from_mins(1);
    while !jobs.iter().all(Job::is_cancelled) || timed.dead_letters(db, 1).await.unwrap().is_empty()
    {
        assert!(Instant::now() < deadline, "an attempt has not ended");
        tokio::time::sleep(TTL / 4).await;
    }
    let error = timed.find(db, ids[0]).await.unwrap().unwrap().error;
    assert!(error.unwrap().contains("timeout"));
}

#[test]
fn clones_of_a_queue_wait_together_and_run_a_cron_schedule() {
    let (_node, config) = node();
    let db = &mut Connection::open(&config).unwrap();
    let queue = db.queue("q");
    let error = queue.schedule_cron(db, "s", 1, "0 9 * * *", "Berlin");
    assert_eq!(error.unwrap_err().kind(), ErrorKind::Usage);
    queue
        .schedule_cron(db, "s", 1, "* * * * * *", "Europe/Berlin")
        .unwrap();
    let [first, second] = thread::scope(|scope| {
        let get = || queue.clone().get(HOUR).unwrap().unwrap();
        [scope.spawn(get), scope.spawn(get)].map(|worker| worker.join().unwrap())
    });
    let seconds = |job: &blocking::Job| job.due_at().duration_since(UNIX_EPOCH).unwrap();
    assert_eq!(seconds(&first).subsec_nanos(), 0);
    assert_ne!(first.id(), second.id());
}

#[test]
fn overdue_run_without_a_job_survives_another_expression() {
    let (_node, config) = node();
    let db = &mut Connection::open(&config).unwrap();
    let mut queue = db.queue("q");
    queue.schedule_cron(db, "s", 1, "0 0 1 1 *", "UTC").unwrap();
    db.execute("UPDATE _dqlite_schedules SET plan_at = 0", ())
        .unwrap();

    queue.schedule_cron(db, "s", 2, "0 0 1 2 *", "UTC").unwrap();
    let job = queue.get(Duration::ZERO).unwrap().expect("the overdue run");
    assert_eq!(job.payload::<i64>().unwrap(), 1);
    assert_eq!(job.due_at(), UNIX_EPOCH + 365 * 24 * HOUR);
}

#[test]
fn holder_publishes_a_value_and_is_told_of_its_loss() {
    let (_node, config) = node();
    let db = &mut Connection::open(&config).unwrap();
    let mut watch = db.watch_lease("a").unwrap();
    assert_eq!(watch.recv().unwrap(), []);
    let lease = db.lease("a", 10 * TTL).unwrap();
    lease.publish(db, "h1").unwrap();
    assert_eq!(
        watch.recv().unwrap()[0].get::<String>("value").unwrap(),
        "h1"
    );
    db.execute("UPDATE _dqlite_leases SET holder = 1", ())
        .unwrap();
    assert!(lease.wait_until_lost(HOUR));
    assert_eq!(
        lease.publish(db, "h2").unwrap_err().kind(),
        ErrorKind::LeaseLost
    );
}

/// A worker without patience whose next action is a claim.
fn claiming(now: Instant) -> Holder {
    let mut holder = Holder::of_job("q", QueueOptions::default(), 7, now);
    holder.begin(Call::Acquire(Some(Duration::ZERO)), now);
    let ready = [
        Integer(0),
        Null,
        Integer(0),
        Null,
        Integer(1),
        Null,
        Null,
        Null,
        Null,
        Integer(0),
        Null,
    ];
    holder.resume(false, &ready, now);
    holder
}

fn runs(holder: &Holder, sql: &str) -> bool {
    matches!(holder.action(), Action::Run(statement) if statement.sql == sql)
}

#[test]
fn cancelled_claim_is_repeated_or_undone() {
    let now = Instant::now();
    for (call, sql) in [(Call::Acquire(None), CLAIM), (Call::Abandon, UNCLAIM)] {
        let mut holder = claiming(now);
        holder.begin(call, now);
        assert!(runs(&holder, sql), "{holder:?}");
    }
}

#[test]
fn locked_database_ends_a_wait_unless_a_claim_is_in_doubt() {
    let now = Instant::now();
    let (mut refused, mut in_doubt) = (claiming(now), claiming(now));
    assert!(refused.recover(Trouble::Busy, now) && !refused.may_hold());
    assert_eq!(refused.action(), &Action::Finish(Finish::TimedOut));
    for trouble in [Trouble::OutcomeUnknown, Trouble::Busy, Trouble::NoLeader] {
        assert!(in_doubt.recover(trouble, now));
        in_doubt.resume(false, &[], now);
        assert!(runs(&in_doubt, CLAIM), "{in_doubt:?}");
    }
    assert!(!in_doubt.recover(Trouble::Busy, now + HOUR) && in_doubt.may_hold());
}

#[test]
fn failed_completion_is_judged_by_the_row_of_its_job() {
    let now = Instant::now();
    for (row, is_in_doubt, finish) in [
        (&[Integer(1)][..], true, Finish::CompletedBefore),
        (&[Integer(0)], true, Finish::Lost),
        (&[], true, Finish::Unknown),
        (&[], false, Finish::Lost),
    ] {
        let (mut holder, ending) = (claiming(now), Ending::Failure(String::new()));
        holder.resume(true, &[1, 1, 0, 0].map(Integer), now);
        holder.begin(
            Call::Settle {
                ending,
                is_in_doubt,
            },
            now,
        );
        holder.resume(false, &[], now);
        holder.resume(false, row, now);
        assert_eq!(holder.action(), &Action::Finish(finish));
    }
}
