//! Clients that read a growing number or watch it, and their checks.

mod former_leader;
mod fresh;

use std::thread;
use std::time::Duration;

use dqlite::blocking::Connection;
use dqlite::{Config, Consistency, Result};

use super::workloads::{PAUSE, Shared};

/// A live query without a result looks this often whether the run is over.
const WATCH_TIMEOUT: Duration = Duration::from_secs(2);
/// A live query has the last commit within this time.
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(1);
/// The number of reads after which a moving client looks for a node again.
const READS_PER_NODE: usize = 10;

/// How a client reads the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// At the level `leader`.
    Leader,
    /// At the level `leader`, from a node whose successor has just acknowledged an increment.
    FormerLeader,
    /// At the level `local`, from one node until that is lost.
    Local,
    /// At the level `local`, from all nodes in turn.
    LocalMoving,
    /// At the level `local`, each time after it has incremented the number.
    LocalAfterWrite,
    /// The same, but another client has incremented it, and passes its position as text.
    LocalAfterPosition,
    /// At the level `fresh`, with each node as the near one.
    Fresh,
    /// With a live query at this level.
    Watch(Consistency),
}

/// A statement that returns the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    Read,
    Increment,
}

impl Call {
    const fn sql(self) -> &'static str {
        match self {
            Self::Read => "SELECT n FROM sequence",
            Self::Increment => "UPDATE sequence SET n = n + 1 RETURNING n",
        }
    }
}

/// A value that a call returned, with times since the start of the run.
///
/// All times are from one clock. `began` is taken before the request is sent, and `ended` after the
/// reply has arrived. So a busy machine can hide the order of two calls, but cannot reverse it.
#[derive(Clone, Copy, Debug)]
pub struct Observation {
    call: Call,
    began: Duration,
    ended: Duration,
    value: i64,
}

impl Reader {
    /// All kinds.
    pub const ALL: [Self; 9] = [
        Self::Leader,
        Self::FormerLeader,
        Self::Local,
        Self::LocalMoving,
        Self::LocalAfterWrite,
        Self::LocalAfterPosition,
        Self::Fresh,
        Self::Watch(Consistency::Leader),
        Self::Watch(Consistency::Local),
    ];

    /// Reads until the run is over. Returns what the successful calls saw.
    pub fn run(self, config: &Config, shared: &Shared) -> Vec<Observation> {
        if self == Self::FormerLeader {
            return former_leader::run(config, shared);
        }
        if self == Self::Fresh {
            return fresh::run(config, shared);
        }

        let reading = self.configs(config);
        if let Self::Watch(_) = self {
            return watch(&reading[0], config, shared);
        }
        let (mut writer, mut reader, mut seen) = (None, None, Vec::new());
        for turn in (0..usize::MAX).take_while(|_| !shared.is_over()) {
            if self == Self::LocalAfterWrite {
                seen.extend(observe(&mut writer, config, Call::Increment, shared));
            }
            if self == Self::LocalMoving && turn % READS_PER_NODE == 0 {
                reader = None;
            }
            let node = &reading[turn / READS_PER_NODE % reading.len()];
            if self == Self::LocalAfterPosition {
                let written = observe(&mut writer, config, Call::Increment, shared);
                let is_passed = |_: &_| pass_position(&mut writer, &mut reader).is_some();
                seen.extend(written.ok().filter(is_passed));
            }
            seen.extend(observe(&mut reader, node, Call::Read, shared));
            thread::sleep(PAUSE);
        }
        seen
    }

    /// Returns true if its reads must see the writes of all clients. A live query need not: its
    /// result may have been sent before the client asked for it.
    const fn sees_all_writes(self) -> bool {
        matches!(self, Self::Leader | Self::FormerLeader | Self::Fresh)
    }

    /// The configurations for its reads. They share what the client has seen, unless a position
    /// must bring that.
    fn configs(self, config: &Config) -> Vec<Config> {
        let local = || config.clone().with_consistency(Consistency::Local);
        match self {
            Self::Leader | Self::FormerLeader | Self::Fresh => vec![config.clone()],
            Self::Local | Self::LocalAfterWrite => vec![local()],
            Self::Watch(level) => vec![config.clone().with_consistency(level)],
            Self::LocalAfterPosition => {
                let mut other = Config::new(config.hosts.clone()).with_database(&config.database);
                (other.timeout, other.connect_timeout) = (config.timeout, config.connect_timeout);
                vec![other.with_consistency(Consistency::Local)]
            }
            Self::LocalMoving => {
                let only = |host| {
                    let mut config = local();
                    config.hosts = vec![host];
                    config
                };
                config.hosts.iter().cloned().map(only).collect()
            }
        }
    }
}

/// Returns what is wrong with the observations of all readers.
pub fn check(readers: &[(Reader, Vec<Observation>)]) -> Vec<String> {
    // What no read at the level `leader` may miss. The result of a local read is not part of that:
    // a follower may show a commit before any client has its acknowledgement.
    let mut acknowledged = Vec::new();
    for (reader, seen) in readers {
        let binds = |one: &&Observation| one.call == Call::Increment || reader.sees_all_writes();
        acknowledged.extend(seen.iter().filter(binds).copied());
    }

    let violation = |(reader, seen): &(Reader, Vec<Observation>)| {
        let text = if !seen.iter().any(|one| one.call == Call::Read) {
            Some("no read succeeded".to_owned())
        } else if reader.sees_all_writes() {
            outdated(seen, &acknowledged)
        } else {
            outdated(seen, seen)
        };
        text.map(|text| format!("reader {reader:?}: {text}"))
    };
    readers.iter().filter_map(violation).collect()
}

fn pass_position(writer: &mut Option<Connection>, reader: &mut Option<Connection>) -> Option<()> {
    let text = writer.as_mut()?.position().ok()?.to_string();
    reader.as_mut()?.wait_for_position(text.parse().ok()?).ok()
}

/// Returns the results of a live query. At the end it must reach what the leader has then.
fn watch(config: &Config, leader: &Config, shared: &Shared) -> Vec<Observation> {
    let (mut watch, mut seen) = (None, Vec::<Observation>::new());
    let mut receive = |seen: &mut Vec<Observation>| -> Result<()> {
        let watch = match &mut watch {
            Some(watch) => watch,
            none => none.insert(Connection::open(config)?.watch(Call::Read.sql(), ())?),
        };
        let began = shared.now();
        if let Some(rows) = watch.recv_timeout(WATCH_TIMEOUT)? {
            let (ended, value) = (shared.now(), rows[0].get(0)?);
            seen.push(Observation {
                call: Call::Read,
                began,
                ended,
                value,
            });
        }
        Ok(())
    };
    let mut follow = |seen: &mut _| receive(seen).unwrap_or_else(|_| thread::sleep(PAUSE));
    while !shared.is_over() {
        follow(&mut seen);
    }
    let Ok(newest) = observe(&mut None, leader, Call::Read, shared) else {
        return seen;
    };
    let lags = |seen: &[Observation]| seen.last().copied().filter(|it| it.value < newest.value);
    while lags(&seen).is_some() && shared.now() < newest.ended + CATCH_UP_TIMEOUT {
        follow(&mut seen);
    }
    if let Some(last) = lags(&seen) {
        let began = shared.now();
        seen.extend([newest, Observation { began, ..last }]);
    }
    seen
}

/// Runs a statement on the connection, which is replaced after an error.
fn observe(
    connection: &mut Option<Connection>,
    config: &Config,
    call: Call,
    shared: &Shared,
) -> Result<Observation> {
    let open = connection.take();
    let mut open = open.map_or_else(|| Connection::open(config), Ok)?;
    let began = shared.now();
    let value = open.query_scalar(call.sql(), ())?;
    *connection = Some(open);
    Ok(Observation {
        call,
        began,
        ended: shared.now(),
        value,
    })
}

/// Describes the first of `reads` that returned less than a call that had ended before it began.
fn outdated(reads: &[Observation], known: &[Observation]) -> Option<String> {
    let (mut reads, mut known) = (reads.to_vec(), known.to_vec());
    reads.sort_by_key(|one| one.began);
    known.sort_by_key(|one| one.ended);

    let mut known = known.into_iter().peekable();
    let mut highest = i64::MIN;
    reads.iter().find_map(|read| {
        // Equal times do not tell which came first.
        while let Some(earlier) = known.next_if(|one| one.ended < read.began) {
            highest = highest.max(earlier.value);
        }
        let (value, at) = (read.value, read.began.as_secs_f64());
        (value < highest).then(|| format!("read {value} at {at:.3} s, after {highest} was seen"))
    })
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    const AT_LEVEL_LEADER: [Reader; 2] = [Reader::Leader, Reader::FormerLeader];

    fn read(nanoseconds: Range<u64>, value: i64) -> Observation {
        Observation {
            call: Call::Read,
            began: Duration::from_nanos(nanoseconds.start),
            ended: Duration::from_nanos(nanoseconds.end),
            value,
        }
    }

    /// Checks reads beside a client whose increment to 2 is acknowledged at 20 ns, and which reads
    /// 3 from a follower at 50 ns.
    fn violations(reader: Reader, reads: &[Observation]) -> usize {
        let increment = Observation {
            call: Call::Increment,
            ..read(10..20, 2)
        };
        let writer = (Reader::LocalAfterWrite, vec![increment, read(40..50, 3)]);
        check(&[writer, (reader, reads.to_vec())]).len()
    }

    #[test]
    fn local_reads_may_lag_but_not_go_back() {
        let lagging = [read(80..81, 1), read(90..91, 1)];
        assert_eq!(violations(Reader::Local, &lagging), 0);
        let going_back = [read(80..81, 2), read(90..91, 1)];
        assert_eq!(violations(Reader::Local, &going_back), 1);
    }

    #[test]
    fn leader_read_must_see_a_write_that_was_acknowledged_a_nanosecond_earlier() {
        for reader in AT_LEVEL_LEADER {
            assert_eq!(violations(reader, &[read(21..22, 2)]), 0);
            assert_eq!(violations(reader, &[read(21..22, 1)]), 1);
        }
    }

    #[test]
    fn leader_read_may_miss_a_write_that_was_not_acknowledged_when_it_began() {
        for reader in AT_LEVEL_LEADER {
            assert_eq!(violations(reader, &[read(19..90, 1)]), 0);
            assert_eq!(violations(reader, &[read(20..90, 1)]), 0);
            assert_eq!(violations(reader, &[read(60..70, 2)]), 0);
        }
    }

    #[test]
    fn leader_reads_do_not_go_back() {
        let going_back = [read(60..61, 3), read(70..71, 2)];
        assert_eq!(violations(Reader::Leader, &going_back), 1);
    }

    #[test]
    fn reads_of_several_threads_are_checked_in_the_order_of_time() {
        let of_two_nodes = [read(30..31, 2), read(5..6, 1)];
        assert_eq!(violations(Reader::FormerLeader, &of_two_nodes), 0);
    }

    #[test]
    fn reader_without_answers_is_reported() {
        assert_eq!(violations(Reader::Local, &[]), 1);
    }
}
