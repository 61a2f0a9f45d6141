//! Clients that read a growing number or watch it, and their checks.

use std::thread;
use std::time::Duration;

use dqlite::blocking::Connection;
use dqlite::{Config, Consistency, Result};

use super::workloads::{PAUSE, Shared};

/// A leader that is cut off steps down within two election timeouts, which are 0.6 s. The rest is
/// for a busy machine.
const MAX_LEADER_LAG: Duration = Duration::from_secs(2);
/// A live query has the last commit within this time.
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(1);
/// A moving client looks for a node again after so many reads.
const READS_PER_NODE: usize = 10;
const READ: &str = "SELECT n FROM sequence";
const INCREMENT: &str = "UPDATE sequence SET n = n + 1 RETURNING n";

/// How a client reads the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// At the level `leader`.
    Leader,
    /// At the level `local`, from one node until that is lost.
    Local,
    /// At the level `local`, from all nodes in turn.
    LocalMoving,
    /// At the level `local`, each time after it has incremented the number.
    LocalAfterWrite,
    /// The same, but another client has incremented it, and passes its position as text.
    LocalAfterPosition,
    /// With a live query at this level.
    Watch(Consistency),
}

/// A value that a call returned, with times since the start of the run.
#[derive(Clone, Copy, Debug)]
pub struct Observation {
    began: Duration,
    ended: Duration,
    value: i64,
}

impl Reader {
    /// All kinds.
    pub const ALL: [Self; 7] = [
        Self::Leader,
        Self::Local,
        Self::LocalMoving,
        Self::LocalAfterWrite,
        Self::LocalAfterPosition,
        Self::Watch(Consistency::Leader),
        Self::Watch(Consistency::Local),
    ];

    /// Reads until the run is over. Returns what the successful calls saw.
    pub fn run(self, config: &Config, shared: &Shared) -> Vec<Observation> {
        let reading = self.configs(config);
        if let Self::Watch(_) = self {
            return watch(&reading[0], config, shared);
        }
        let (mut writer, mut reader, mut seen) = (None, None, Vec::new());
        for turn in (0..usize::MAX).take_while(|_| !shared.is_over()) {
            if self == Self::LocalAfterWrite {
                seen.extend(observe(&mut writer, config, INCREMENT, shared));
            }
            if self == Self::LocalMoving && turn % READS_PER_NODE == 0 {
                reader = None;
            }
            let node = &reading[turn / READS_PER_NODE % reading.len()];
            if self == Self::LocalAfterPosition {
                let written = observe(&mut writer, config, INCREMENT, shared);
                let is_passed = |_: &_| pass_position(&mut writer, &mut reader).is_some();
                seen.extend(written.ok().filter(is_passed));
            }
            seen.extend(observe(&mut reader, node, READ, shared));
            thread::sleep(PAUSE);
        }
        seen
    }

    /// The configurations for its reads. They share what the client has seen, unless a position
    /// must bring that.
    fn configs(self, config: &Config) -> Vec<Config> {
        let local = || config.clone().with_consistency(Consistency::Local);
        match self {
            Self::Leader => vec![config.clone()],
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
    let all: Vec<Observation> = readers.iter().flat_map(|(_, seen)| seen).copied().collect();
    let violation = |(reader, seen): &(Reader, Vec<Observation>)| {
        let text = match reader {
            _ if seen.is_empty() => Some("no read succeeded".to_owned()),
            Reader::Leader => outdated(seen, &all, MAX_LEADER_LAG),
            _ => outdated(seen, seen, Duration::ZERO),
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
            none => none.insert(Connection::open(config)?.watch(READ, ())?),
        };
        let began = shared.now();
        if let Some(rows) = watch.recv_timeout(MAX_LEADER_LAG)? {
            let (ended, value) = (shared.now(), rows[0].get(0)?);
            seen.push(Observation {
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
    let Ok(newest) = observe(&mut None, leader, READ, shared) else {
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
    sql: &str,
    shared: &Shared,
) -> Result<Observation> {
    let open = connection.take();
    let mut open = open.map_or_else(|| Connection::open(config), Ok)?;
    let began = shared.now();
    let value = open.query_scalar(sql, ())?;
    *connection = Some(open);
    Ok(Observation {
        began,
        ended: shared.now(),
        value,
    })
}

/// Describes the first of `reads` that returned less than was known `lag` before it began.
fn outdated(reads: &[Observation], known: &[Observation], lag: Duration) -> Option<String> {
    let mut known = known.to_vec();
    known.sort_by_key(|one| one.ended);
    let mut known = known.into_iter().peekable();
    let mut highest = i64::MIN;
    reads.iter().find_map(|read| {
        while let Some(earlier) = known.next_if(|one| one.ended + lag <= read.began) {
            highest = highest.max(earlier.value);
        }
        let (value, at) = (read.value, read.began.as_secs_f64());
        (value < highest).then(|| format!("read {value} at {at:.3} s, after {highest} was seen"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(values_by_second: &[(u64, i64)]) -> Vec<Observation> {
        let observation = |&(second, value)| Observation {
            began: Duration::from_secs(second),
            ended: Duration::from_secs(second) + Duration::from_millis(1),
            value,
        };
        values_by_second.iter().map(observation).collect()
    }

    fn violations(reader: Reader, values: &[(u64, i64)]) -> usize {
        let writer = (Reader::LocalAfterWrite, seen(&[(1, 1), (2, 2)]));
        check(&[writer, (reader, seen(values))]).len()
    }

    #[test]
    fn local_reads_may_lag_but_not_go_back() {
        assert_eq!(violations(Reader::Local, &[(8, 1), (9, 1)]), 0);
        assert_eq!(violations(Reader::Local, &[(8, 2), (9, 1)]), 1);
    }

    #[test]
    fn replaced_leader_answers_only_briefly() {
        assert_eq!(violations(Reader::Leader, &[(3, 1), (5, 2)]), 0);
        assert_eq!(violations(Reader::Leader, &[(3, 1), (5, 1)]), 1);
    }

    #[test]
    fn reader_without_answers_is_reported() {
        assert_eq!(violations(Reader::Local, &[]), 1);
    }
}
