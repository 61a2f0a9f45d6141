//! Reads dates and times as databases and spreadsheets write them, and spells them for a column.

use jiff::Timestamp;
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::strtime::BrokenDownTime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::{Offset, TimeZone};

use super::{ColumnType, Program, Reason};

/// The dates of spreadsheets. All are tried, and those that match must agree. No country puts the
/// month first between points.
const DATES: [&str; 13] = [
    "%Y-%m-%d",
    "%Y/%m/%d",
    "%Y.%m.%d",
    "%d.%m.%Y",
    "%d/%m/%Y",
    "%m/%d/%Y",
    "%d-%m-%Y",
    "%m-%d-%Y",
    "%d-%b-%Y",
    "%d %b %Y",
    "%d %B %Y",
    "%b %d, %Y",
    "%B %d, %Y",
];
/// A format comes before those that match its beginning.
const TIMES: [&str; 4] = ["%I:%M:%S%.f %p", "%I:%M %p", "%H:%M:%S%.f", "%H:%M"];
const OFFSETS: [&str; 2] = ["%:::z", "%z"];
/// The offsets that SQLite reads, with 0 for each digit.
const ZONE_SHAPES: [&str; 3] = ["Z", "+00:00", "-00:00"];

const NO_DATE: Reason =
    "is no date of the years 1 to 9999. Write it as 2024-12-31, or no value for NULL";
const NO_DATE_TIME: Reason = "is no time of the years 1 to 9999. Write it as 2024-12-31 23:59:00 \
                              or 2024-12-31 23:59:00+01:00, or no value for NULL";
const NO_TIME: Reason =
    "is no time of day without an offset. Write it as 23:59:00, or no value for NULL";
const UNKNOWN_ZONE: Reason = "has an offset, but the column's times have none. Name their zone, as \
                              in --time-zone UTC. Django has UTC, or TIME_ZONE if USE_TZ is False";
const AMBIGUOUS: Reason = "may begin with the day or with the month. Write dates as 2024-12-31";

/// What a text says.
struct Moment {
    local: DateTime,
    offset: Option<Offset>,
}

/// The text for a column of dates. Spreadsheets and pandas add midnight to a date.
pub(super) fn date(text: &str) -> Result<String, Reason> {
    let Moment { local, .. } = read(text, NO_DATE)?;
    if local.time() != Time::midnight() {
        return Err("has a time of day, which a date lacks. Remove it, or use a DATETIME column");
    }
    Ok(local.date().to_string())
}

/// The text for a column of times of day.
pub(super) fn time(text: &str, program: Program) -> Result<String, Reason> {
    let (time, zone) = read_time(text).ok_or(NO_TIME)?;
    let is_valid = zone.is_empty() || read_offset(zone.trim_start()).is_some();
    if program == Program::Other && is_valid && is_sqlite_time(&shape(text)) {
        return Ok(text.to_owned());
    }

    if !zone.is_empty() {
        return Err(NO_TIME);
    }
    spell_time(time, program)
}

/// The text for a column of dates with times. With a `zone`, it has no offset.
pub(super) fn date_time(
    text: &str,
    column: ColumnType,
    zone: Option<&TimeZone>,
) -> Result<String, Reason> {
    let Moment { local, offset } = read(text, NO_DATE_TIME)?;
    let (local, suffix) = match (offset, zone) {
        (Some(offset), Some(zone)) => (to_zone(local, offset, zone)?, String::new()),
        (Some(_), None) if !column.keeps_offsets => return Err(UNKNOWN_ZONE),
        // The drivers differ: ours writes a blank before the time, and sqlx a T. Each reads both.
        _ if column.program == Program::Other && is_sqlite_date_time(&shape(text)) => {
            return Ok(text.to_owned());
        }
        (None, _) => (local, String::new()),
        (Some(offset), None) if offset.seconds() % 60 == 0 => (local, spell_offset(offset)),
        // SQLite's functions read no offset with seconds, which PostgreSQL writes for old times.
        (Some(offset), None) => (
            to_zone(local, offset, &TimeZone::UTC)?,
            spell_offset(Offset::UTC),
        ),
    };

    let time = spell_time(local.time(), column.program)?;
    Ok(format!("{} {time}{suffix}", local.date()))
}

/// Returns true for a stored time that names no zone.
pub(super) fn lacks_offset(text: &str) -> bool {
    let shape = shape(text);
    let is_time = is_sqlite_date_time(&shape) || is_sqlite_time(&shape);
    is_time && !ZONE_SHAPES.iter().any(|zone| shape.ends_with(zone))
}

/// Returns true if all stored times have microseconds, even a whole second. Python's `isoformat`
/// leaves them out there.
pub(super) fn have_sqlalchemys_zeros(texts: &[String]) -> bool {
    let has_microseconds = |text: &String| {
        let shape = shape(text);
        shape.trim_start_matches("0000-00-00 ") == "00:00:00.000000"
    };
    texts.iter().all(has_microseconds) && texts.iter().any(|text| text.ends_with(".000000"))
}

/// `unknown` is the reason for a text that no format matches.
fn read(text: &str, unknown: Reason) -> Result<Moment, Reason> {
    if let Some(moment) = read_iso(text) {
        return Ok(moment);
    }

    let mut found: Option<(Date, &str)> = None;
    for format in DATES {
        let Some((date, rest)) = read_date(format, text) else {
            continue;
        };
        if found.is_some_and(|(other, _)| other != date) {
            return Err(AMBIGUOUS);
        }
        found = Some((date, rest));
    }
    let (date, rest) = found.ok_or(unknown)?;

    let (time, rest) = match rest.trim_start_matches([',', ' ', 'T']) {
        _ if rest.is_empty() => (Time::midnight(), ""),
        clock => read_time(clock).ok_or(unknown)?,
    };
    let offset = match rest.trim_start() {
        "" => None,
        zone => Some(read_offset(zone).ok_or(unknown)?),
    };
    let local = date.to_datetime(time);
    Ok(Moment { local, offset })
}

fn read_iso(text: &str) -> Option<Moment> {
    let pieces = Pieces::parse(text).ok()?;
    let offset = pieces.to_numeric_offset();
    let lacks_offset = offset.is_none() && pieces.time_zone_annotation().is_some();
    if lacks_offset || pieces.date().year() < 1 || has_leap_second(text) {
        return None;
    }

    let time = pieces.time().unwrap_or(Time::midnight());
    let local = pieces.date().to_datetime(time);
    Some(Moment { local, offset })
}

/// The date at the beginning of a text, and the rest.
fn read_date<'t>(format: &str, text: &'t str) -> Option<(Date, &'t str)> {
    let (parsed, length) = BrokenDownTime::parse_prefix(format, text).ok()?;
    let date = parsed.to_date().ok()?;
    let rest = text.get(length..)?;

    // `%Y` also takes the 03 of 01/02/03, whose century nobody knows.
    let is_whole = date.year() >= 1000 && !rest.starts_with(|next: char| next.is_ascii_digit());
    is_whole.then_some((date, rest))
}

/// The time at the beginning of a text, and the rest.
fn read_time(text: &str) -> Option<(Time, &str)> {
    if has_leap_second(text) {
        return None;
    }
    TIMES.iter().find_map(|format| {
        let (parsed, length) = BrokenDownTime::parse_prefix(format, text).ok()?;
        Some((parsed.to_time().ok()?, text.get(length..)?))
    })
}

/// Other names are ambiguous: CST is in Chicago, China and Cuba.
fn read_offset(text: &str) -> Option<Offset> {
    if matches!(text, "Z" | "UTC" | "GMT") {
        return Some(Offset::UTC);
    }
    let read = |format: &&str| BrokenDownTime::parse(format, text).ok()?.offset();
    OFFSETS.iter().find_map(read)
}

/// jiff would read it as the second before, and Python refuses it.
fn has_leap_second(text: &str) -> bool {
    text.contains(":60")
}

fn to_zone(local: DateTime, offset: Offset, zone: &TimeZone) -> Result<DateTime, Reason> {
    // jiff's instants end before 9999-12-31, which programs store for "never".
    let instant = offset.to_timestamp(local).unwrap_or(Timestamp::MAX);
    let ahead = zone.to_offset(instant).duration_since(offset);
    match local.checked_add(ahead) {
        Ok(there) if there.year() >= 1 => Ok(there),
        _ => Err(NO_DATE_TIME),
    }
}

fn spell_time(time: Time, program: Program) -> Result<String, Reason> {
    let nanoseconds = time.subsec_nanosecond();
    let has_nanoseconds = nanoseconds % 1000 != 0;
    let format = match program {
        Program::Other if has_nanoseconds => "%H:%M:%S%.9f",
        _ if has_nanoseconds => return Err("is finer than the column's microseconds. Round it"),
        Program::Django | Program::Other if nanoseconds == 0 => "%H:%M:%S",
        _ => "%H:%M:%S%.6f",
    };
    Ok(time.strftime(format).to_string())
}

fn spell_offset(offset: Offset) -> String {
    let sign = if offset.is_negative() { '-' } else { '+' };
    let minutes = offset.seconds().abs() / 60;
    format!("{sign}{:02}:{:02}", minutes / 60, minutes % 60)
}

/// The text with 0 for each digit.
fn shape(text: &str) -> String {
    text.replace(|char: char| char.is_ascii_digit(), "0")
}

/// Returns true for the shapes that the date functions of SQLite read.
fn is_sqlite_date_time(shape: &str) -> bool {
    let Some(rest) = shape.strip_prefix("0000-00-00") else {
        return false;
    };
    let Some(clock) = rest.strip_prefix([' ', 'T']) else {
        return rest.is_empty();
    };
    is_sqlite_time(clock)
}

/// A blank may precede the offset. Sequelize stores `09:30:00.000 +00:00`.
fn is_sqlite_time(shape: &str) -> bool {
    let mut zones = ZONE_SHAPES.iter();
    let without_zone = zones.find_map(|zone| shape.strip_suffix(zone));
    let time = without_zone.unwrap_or(shape).trim_end();

    match time.strip_prefix("00:00:00.0") {
        Some(decimals) => decimals.bytes().all(|byte| byte == b'0'),
        None => matches!(time, "00:00" | "00:00:00"),
    }
}
