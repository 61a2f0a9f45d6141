"""The product's own tables beside holders of rows."""

from __future__ import annotations

import pytest

from .database import BEGIN, add


@pytest.fixture
def feed(db):
    """Returns the new values of each transaction since the start of the test."""
    db.conn.track_changes("t")
    cursor = db.conn.change_cursor()
    return lambda: [[it.new["v"] for it in each.changes] for each in db.conn.changes(after=cursor)]


@pytest.fixture
def queue(db):
    """An empty queue, whose tables exist."""
    queue = db.connect().queue("mail", ttl=600)
    queue.put("first")
    queue.get().complete()
    return queue


def take_all(queue):
    payloads = []
    while job := queue.get(timeout=0):
        payloads.append(job.payload)
        job.complete()
    return payloads


def test_feed_has_whole_transactions_in_commit_order(db, feed):
    slow, quick, undone = (
        db.begin(add(1)),
        db.begin(add(2)),
        db.begin("INSERT INTO t VALUES (4, 0)"),
    )
    db.conn.execute(add(3))
    slow.execute(add(1))
    quick.commit()
    undone.rollback()
    assert feed() == [[31], [21]]

    slow.execute(add(2))
    slow.commit()
    assert feed() == [[31], [21], [11, 12, 22]]


def test_feed_lacks_what_a_savepoint_or_a_wait_has_undone(db, feed):
    conn = db.begin(add(1), "SAVEPOINT kept", add(1), "SAVEPOINT undone", add(1, 100))
    holder = db.begin(add(3))
    db.conn.execute(add(2))
    conn.execute(add(2, 100))
    conn.execute("ROLLBACK TO undone")

    waiting = db.start_waiting(conn.execute, "UPDATE t SET v = v + 1", behind=holder)
    holder.commit()
    waiting.result()
    conn.execute("RELEASE kept")
    conn.commit()
    assert feed() == [[21], [31], [11, 12, 13, 22, 32]]


def test_tracking_begins_after_the_open_holders(db):
    holder = db.begin(add(1))
    waiting = db.start_waiting(db.conn.track_changes, "t", behind=holder)
    holder.commit()
    waiting.result()

    db.begin(add(1)).commit()
    changes = [it for each in db.conn.changes() for it in each.changes]
    assert [(it.old["v"], it.new["v"]) for it in changes] == [(11, 12)]


def test_put_stops_no_other_put_and_no_worker(db, queue):
    slow, quick = db.begin(add(1)), db.begin()
    ids = [conn.queue("mail").put(name) for conn, name in [(slow, "slow"), (quick, "quick")]]
    ids.append(queue.put("plain"))
    assert take_all(queue) == ["plain"]

    quick.commit()
    assert take_all(queue) == ["quick"]

    slow.commit()
    assert len(set(ids)) == 3
    assert queue.find(ids[0]).payload == "slow"
    assert take_all(queue) == ["slow"]


def test_waiting_worker_wakes_at_the_commit(db, queue):
    conn = db.begin()
    conn.queue("mail").put("late")
    worker = db.start(queue.get, 60)

    # The worker has seen the queue's signal after this job. So the replay must change it again.
    db.conn.queue("mail").put("early")
    worker.result().complete()
    worker = db.start(queue.get, 60)
    with pytest.raises(TimeoutError):
        worker.result(timeout=0.2)

    conn.commit()
    job = worker.result(timeout=45)
    assert job.payload == "late"
    job.complete()


def test_undone_put_leaves_no_job(db, queue):
    undone, partial = db.begin(), db.begin()
    undone.queue("mail").put("undone")
    partial.queue("new").put("kept")
    partial.execute("SAVEPOINT s")
    partial.queue("mail").put("undone in part")

    db.force_replay()
    partial.execute("ROLLBACK TO s")
    partial.commit()
    undone.rollback()
    assert (take_all(queue), take_all(db.conn.queue("new"))) == ([], ["kept"])


def test_first_put_of_a_database_creates_its_tables(db):
    holder, conn = db.begin(add(1)), db.begin(add(2))
    waiting = db.start_waiting(conn.queue("mail").put, "first", behind=holder)
    holder.commit()
    waiting.result()

    conn.commit()
    assert (take_all(db.conn.queue("mail")), db.values()) == (["first"], [11, 21, 30])


def test_job_that_a_put_has_found_by_its_key_cannot_start_before_the_commit(db, queue):
    queue.put("report", key="k")
    conn = db.begin(add(1))
    assert conn.queue("mail").put("report", key="k") is None

    worker = db.start_waiting(queue.get, 60, behind=conn)
    conn.commit()
    worker.result().complete()
    assert db.values() == [11, 20, 30]


def test_two_puts_with_one_key_give_one_job(db, queue):
    first, second = db.begin(), db.begin()
    assert first.queue("mail").put("first", key="k")
    waiting = db.start_waiting(lambda: second.queue("mail").put("second", key="k"), behind=first)

    first.commit()
    assert waiting.result() is None
    second.commit()
    assert take_all(queue) == ["first"]


def test_guard_of_a_job_takes_the_whole_lock(db, queue):
    conn = db.connect()
    number = queue.put("work")
    job = conn.queue("mail", ttl=600).get()
    holder = db.begin(add(1))

    def work():
        with job.transaction():
            conn.execute(add(1))
            conn.execute(add(2))
            return db.is_wholly_locked()

    waiting = db.start_waiting(work, behind=holder)
    holder.commit()
    assert waiting.result()
    assert (queue.find(number).state, db.values()) == ("done", [12, 21, 30])


def test_job_is_completed_with_the_commit_of_its_transaction(db, queue):
    number = queue.put("work")
    conn = db.connect()
    job = conn.queue("mail", ttl=600).get()
    conn.execute(BEGIN)
    conn.execute(add(1))
    job.complete()
    assert queue.find(number).state == "running"

    # The job may no longer be taken from its worker.
    cancelled = db.start_waiting(queue.cancel, number, behind=conn)
    conn.commit()
    assert not cancelled.result()
    assert (queue.find(number).state, db.values()) == ("done", [11, 20, 30])


def test_guard_of_a_lease_takes_the_whole_lock(db):
    conn = db.connect()
    with conn.lease("leader", ttl=600) as lease:
        holder = db.begin(add(1))

        def work():
            conn.execute(BEGIN)
            conn.execute(add(2))
            with lease.transaction():
                return db.is_wholly_locked()

        waiting = db.start_waiting(work, behind=holder)
        holder.commit()
        assert waiting.result()
        conn.commit()
    assert db.values() == [11, 21, 30]


def test_holder_does_not_keep_a_lease_from_its_next_owner(db):
    with db.conn.lease("leader") as lease:
        first = lease.token

    db.begin(add(1))
    with db.conn.lease("leader") as lease:
        assert lease.token > first
