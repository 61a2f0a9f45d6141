//! The times of a schedule, and the statements with which a worker puts its next job.

use std::time::Duration;

use dqlite_proto::Value::{self, Integer, Null, Text};

use super::calls::Statement;
use super::millis;
use crate::error::{Error, Result};

/// The shortest period of a schedule.
pub const MIN_PERIOD: Duration = Duration::from_millis(100);

/// Returns the row for [`plan`] of the schedule of a queue that needs its next job first.
#[rustfmt::skip]
pub(super) const READ: &str = concat!(
    "SELECT ", plan_columns!(), " FROM _dqlite_schedules \
     WHERE queue = ?1 AND plan_at IS NOT NULL ORDER BY plan_at LIMIT 1"
);
pub(super) const READ_COLUMNS: usize = 7;
/// Puts the next job, unless the schedule has changed. Takes id, `plan_at` and [`Times`] as read,
/// and the due time.
const PLAN: &str = "UPDATE _dqlite_schedules \
    SET plan_at = NULL, error = NULL, planned_for = ?7 \
    WHERE id = ?1 AND (plan_at, period_ms, offset_ms, cron, zone) IS (?2, ?3, ?4, ?5, ?6)";
/// Leaves the schedule to any worker a minute later, who also finds the runs of that minute. Takes
/// the error instead of the due time.
#[rustfmt::skip]
const POSTPONE: &str = concat!(
    "UPDATE _dqlite_schedules SET error = ?7, postponed_from = coalesce(postponed_from, plan_at), \
     plan_at = 60000 + ", now!(),
    " WHERE id = ?1 AND (plan_at, period_ms, offset_ms, cron, zone) IS (?2, ?3, ?4, ?5, ?6)"
);

/// Returns the write that puts the next job of a schedule, unless there is no row.
///
/// A schedule whose times this `process` cannot compute must not stop the queue, so the write then
/// postpones it.
pub fn plan(row: &[Value], process: &str) -> Option<Statement> {
    let [id, plan_at, times @ .., Integer(start)] = row else {
        return None;
    };

    let (sql, result) = match Times::of(times).and_then(|it| it.next_after(*start)) {
        Ok(due_at) => (PLAN, Integer(due_at)),
        Err(error) => (POSTPONE, Text(format!("{process}: {error}"))),
    };
    let seen = [id, plan_at].into_iter().chain(times).cloned();
    Some(Statement::new(sql, seen.chain([result])))
}

/// When a schedule fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Times<'a> {
    /// Whenever the time since 1970 is the second duration after a multiple of the first.
    Every(Duration, Duration),
    /// A cron expression, and the name of its time zone.
    Cron(&'a str, &'a str),
}

impl<'a> Times<'a> {
    /// Returns period, offset, expression and zone as they are stored, or an error of kind Usage.
    /// `now_ms` is the time since 1970.
    pub fn columns(self, now_ms: i64) -> Result<[Value; 4]> {
        self.next_after(now_ms)?;
        Ok(match self {
            Self::Every(every, offset) => {
                [Integer(millis(every)), Integer(millis(offset)), Null, Null]
            }
            Self::Cron(expression, zone) => {
                [Null, Null, Text(expression.into()), Text(zone.into())]
            }
        })
    }

    /// The first due time after a time. Both are milliseconds since 1970.
    pub(super) fn next_after(self, after: i64) -> Result<i64> {
        match self {
            Self::Every(every, _) if every < MIN_PERIOD => Err(Error::usage(format!(
                "a schedule fires at most every {MIN_PERIOD:?}, not every {every:?}"
            ))),
            Self::Every(every, offset) => {
                let late = after
                    .saturating_sub(millis(offset))
                    .rem_euclid(millis(every));
                Ok(after.saturating_add(millis(every) - late))
            }
            Self::Cron(expression, zone) => next_match(expression, zone, after).map_err(|why| {
                Error::usage(format!(
                    "the schedule {expression:?} in the time zone {zone:?}: {why}"
                ))
            }),
        }
    }

    /// Reads the result of [`Self::columns`].
    pub(super) fn of(columns: &'a [Value]) -> Result<Self> {
        let time = |millis: &i64| Duration::from_millis(millis.unsigned_abs());
        match columns {
            [Integer(every), Integer(offset), ..] => Ok(Self::Every(time(every), time(offset))),
            [_, _, Text(expression), Text(zone)] => Ok(Self::Cron(expression, zone)),
            _ => Err(Error::usage("the schedule has no times")),
        }
    }
}

#[cfg(feature = "cron")]
fn next_match(expression: &str, zone: &str, after: i64) -> Result<i64, String> {
    use croner::parser::{CronParser, FixedTimeRule, Year};
    use jiff::{Timestamp, tz::TimeZone};

    let parser = CronParser::builder()
        .year(Year::Disallowed)
        .fixed_time_rule(FixedTimeRule::NoWildcard);
    let cron = parser.build().parse(expression).map_err(|why| {
        format!("{why}; the fields are minute, hour, day, month and weekday, as in \"0 9 * * MON\"")
    })?;
    // `localtime` differs between machines.
    let is_portable = |name: &str| name.starts_with(|first: char| first.is_ascii_uppercase());
    let zone = TimeZone::get(zone)
        .ok()
        .filter(|it| it.iana_name().is_some_and(is_portable));
    let zone = zone.ok_or("no such time zone; use a name such as \"Europe/Berlin\" or \"UTC\"")?;
    let after = Timestamp::from_second(after.div_euclid(1000)).map_err(|why| why.to_string())?;
    let next = cron.find_next_occurrence(&after.to_zoned_datetime(zone), false);
    Ok(next.or(Err("it never fires"))?.timestamp().as_millisecond())
}

#[cfg(not(feature = "cron"))]
fn next_match(_expression: &str, _zone: &str, _after: i64) -> Result<i64, String> {
    Err("this program was built without the feature `cron` of the dqlite crate".to_owned())
}

#[cfg(test)]
#[cfg(feature = "cron")]
mod tests {
    use jiff::Timestamp;

    use super::*;

    /// The next three runs in Berlin, as days and times of UTC.
    fn runs(expression: &str, after: &str) -> [String; 3] {
        let mut time = after.parse::<Timestamp>().unwrap().as_millisecond();
        [(); 3].map(|()| {
            time = Times::Cron(expression, "Europe/Berlin")
                .next_after(time)
                .unwrap();
            Timestamp::from_millisecond(time).unwrap().to_string()[8..16].to_owned()
        })
    }

    #[test]
    fn fixed_time_runs_once_on_the_days_of_a_change_of_the_clocks() {
        let (spring, autumn) = ("2027-03-27T00:00:00.5Z", "2027-10-30T00:00:00Z");
        assert_eq!(
            runs("0 9 * * *", spring),
            ["27T08:00", "28T07:00", "29T07:00"]
        );
        assert_eq!(
            runs("30 2 * * *", spring),
            ["27T01:30", "28T01:00", "29T00:30"]
        );
        assert_eq!(
            runs("30 2 * * *", autumn),
            ["30T00:30", "31T00:30", "01T01:30"]
        );
        assert_eq!(
            runs("30 2,14 31 * *", autumn),
            ["31T00:30", "31T13:30", "31T01:30"]
        );
    }

    #[test]
    fn wildcard_follows_the_real_time() {
        let (spring, autumn) = ("2027-03-28T00:00:00Z", "2027-10-31T00:00:00Z");
        assert_eq!(
            runs("30 * * * *", spring),
            ["28T00:30", "28T01:30", "28T02:30"]
        );
        assert_eq!(
            runs("30 * * * *", autumn),
            ["31T00:30", "31T01:30", "31T02:30"]
        );
    }

    /// The examples of the manual. 1 January 2027 is a Friday.
    #[test]
    fn expressions_of_the_manual_fire_on_their_days() {
        for (expression, expected) in [
            ("0 9 * * MON-FRI", "01-01 01-04 01-05"),
            ("0 9 * * sat-sun", "01-02 01-03 01-09"),
            ("0 9 ? * 7", "01-03 01-10 01-17"),
            ("0 9 1,15 JAN-JUN/3 *", "01-01 01-15 04-01"),
            ("0 9 L * *", "01-31 02-28 03-31"),
            ("0 9 LW * *", "01-29 02-26 03-31"),
            ("0 9 15W 5,8 *", "05-14 08-16 05-15"),
            ("0 9 * * MON#2", "01-11 02-08 03-08"),
            ("0 9 * * FRI#L", "01-29 02-26 03-26"),
            ("0 9 * * 5L", "01-29 02-26 03-26"),
            ("0 9 13 * FRI", "01-01 01-08 01-13"),
            ("0 9 13 * +FRI", "08-13 10-13 04-13"),
            ("0 9 */2 * MON", "01-01 01-03 01-04"),
            ("0 9 */2 * +MON", "01-11 01-25 02-01"),
            ("@yearly", "01-01 01-01 01-01"),
            ("@monthly", "02-01 03-01 04-01"),
            ("@weekly", "01-03 01-10 01-17"),
            ("@daily", "01-02 01-03 01-04"),
        ] {
            let start: Timestamp = "2027-01-01T00:00:00Z".parse().unwrap();
            let mut time = start.as_millisecond();
            let days = [(); 3].map(|()| {
                time = Times::Cron(expression, "UTC").next_after(time).unwrap();
                Timestamp::from_millisecond(time).unwrap().to_string()[5..10].to_owned()
            });
            assert_eq!(days.join(" "), expected, "{expression}");
        }
    }

    #[test]
    fn period_fires_after_its_offset() {
        let times = Times::Every(Duration::from_secs(10), Duration::from_secs(13));
        let next = [0, 2999, 3000].map(|after| times.next_after(after).unwrap());
        assert_eq!(next, [3000, 3000, 13_000]);
    }
}
