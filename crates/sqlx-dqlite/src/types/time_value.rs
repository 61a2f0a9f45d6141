//! Reads SQLite's time values: text, Unix times and Julian days. PURE.

use dqlite_client::proto::ValueRef;
use sqlx_core::error::BoxDynError;

use crate::DqliteValueRef;

const UNIX_EPOCH_JULIAN_DAY: f64 = 2_440_587.5;
const DAY_SECONDS: f64 = 86_400.0;

/// A moment. Its numbers are not checked yet.
pub(super) enum Moment<'a> {
    /// The date is `YYYY-MM-DD`.
    Local {
        date: &'a str,
        time: TimeOfDay,
    },
    Unix {
        seconds: i64,
        nanos: u32,
    },
}

pub(super) struct TimeOfDay {
    pub(super) hour: u8,
    pub(super) minute: u8,
    pub(super) second: u8,
    pub(super) nanos: u32,
    /// The seconds east of UTC; 0 without a zone.
    pub(super) offset: i32,
}

/// Converts the moment in a value. `convert` returns `None` if the numbers are out of range.
pub(super) fn moment<T>(
    value: DqliteValueRef<'_>,
    convert: impl FnOnce(Moment<'_>) -> Option<T>,
) -> Result<T, BoxDynError> {
    let moment = match value.0 {
        ValueRef::Integer(seconds) => Some(Moment::Unix { seconds, nanos: 0 }),
        ValueRef::Float(day) => julian(day),
        _ => (value.text()?.split_once([' ', 'T', 't'])).and_then(|(date, time)| {
            TimeOfDay::parse(time).map(|time| Moment::Local { date, time })
        }),
    };
    let invalid = || "the value is not a valid date with a time".into();
    moment.and_then(convert).ok_or_else(invalid)
}

/// The same for a time without a date.
pub(super) fn time_of_day<T>(
    value: DqliteValueRef<'_>,
    convert: impl FnOnce(&TimeOfDay) -> Option<T>,
) -> Result<T, BoxDynError> {
    let time = TimeOfDay::parse(value.text()?);
    let invalid = || "the value is not a valid time of day".into();
    time.as_ref().and_then(convert).ok_or_else(invalid)
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the casts saturate, and the caller checks the range"
)]
fn julian(day: f64) -> Option<Moment<'static>> {
    let time = (day - UNIX_EPOCH_JULIAN_DAY) * DAY_SECONDS;
    time.is_finite().then(|| Moment::Unix {
        seconds: time.floor() as i64,
        nanos: (time.rem_euclid(1.0) * 1e9) as u32,
    })
}

impl TimeOfDay {
    /// Reads `HH:MM[:SS[.FRACTION]][Z|±HH[:MM]]`.
    fn parse(text: &str) -> Option<Self> {
        let (clock, zone) = text.split_at(text.find(['Z', 'z', '+', '-']).unwrap_or(text.len()));
        let (clock, fraction) = clock
            .trim_end()
            .split_once('.')
            .unwrap_or((clock.trim_end(), ""));
        let (hour, rest) = clock.split_once(':')?;
        let (minute, second) = rest.split_once(':').unwrap_or((rest, "0"));
        let has_digits = fraction.bytes().all(|byte| byte.is_ascii_digit());
        Some(Self {
            hour: hour.parse().ok()?,
            minute: minute.parse().ok()?,
            second: second.parse().ok()?,
            nanos: format!("{fraction:0<9.9}")
                .parse()
                .ok()
                .filter(|_| has_digits)?,
            offset: offset(zone)?,
        })
    }
}

fn offset(zone: &str) -> Option<i32> {
    if matches!(zone, "" | "Z" | "z") {
        return Some(0);
    }
    let (sign, digits) = zone.split_at_checked(1)?;
    let (hours, minutes) = digits.split_at_checked(2)?;
    let minutes = minutes.strip_prefix(':').unwrap_or(minutes);
    let number = |text: &str| text.parse::<u8>().ok().map(i32::from);
    let minutes = if minutes.is_empty() {
        0
    } else {
        number(minutes)?
    };
    let seconds = 3600 * number(hours)? + 60 * minutes;
    match sign {
        "+" => Some(seconds),
        "-" => Some(-seconds),
        _ => None,
    }
}
