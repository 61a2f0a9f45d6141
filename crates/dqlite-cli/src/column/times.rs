//! Reads dates and times as databases and spreadsheets write them, and spells them for a column.

use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::strtime::BrokenDownTime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;

use super::{Creator, Reason};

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

const NO_DATE: Reason =
    "is no date of the years 1 to 9999. Write it as 2024-12-31, or no value for NULL";
const NO_DATE_TIME: Reason = "is no time of the years 1 to 9999. Write it as 2024-12-31 23:59:00 \
                              or 2024-12-31 23:59:00+01:00, or no value for NULL";
const NO_TIME: Reason =
    "is no time of day without an offset. Write it as 23:59:00, or no value for NULL";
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
pub(super) fn time(text: &str, creator: Creator) -> Result<String, Reason> {
    let (time, zone) = read_time(text).ok_or(NO_TIME)?;
    let is_valid = zone.is_empty() || read_offset(zone.trim_start()).is_some();
    if creator == Creator::Other && is_valid && is_sqlite_time(&shape(text)) {
        return Ok(text.to_owned());
    }

    if !zone.is_empty() {
        return Err(NO_TIME);
    }
    spell_time(time, creator)
}

/// The text for a column of dates with times. A column without offsets has UTC.
pub(super) fn date_time(text: &str, creator: Creator, has_offsets: bool) -> Result<String, Reason> {
    let Moment { local, offset } = read(text, NO_DATE_TIME)?;
    // The drivers differ: ours writes a blank before the time, and sqlx a T. Each reads both.
    if creator == Creator::Other && is_sqlite_date_time(&shape(text)) {
        return Ok(text.to_owned());
    }

    // SQLite's functions read no offset with seconds, which PostgreSQL writes for old times.
    let (local, suffix) = match offset {
        None => (local, String::new()),
        Some(offset) if has_offsets && offset.seconds() % 60 == 0 => (local, spell_offset(offset)),
        Some(offset) if has_offsets => (to_utc(local, offset)?, spell_offset(Offset::UTC)),
        Some(offset) => (to_utc(local, offset)?, String::new()),
    };
    let time = spell_time(local.time(), creator)?;
    Ok(format!("{} {time}{suffix}", local.date()))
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

fn to_utc(local: DateTime, offset: Offset) -> Result<DateTime, Reason> {
    let ahead = SignedDuration::from_secs(offset.seconds().into());
    match local.checked_sub(ahead) {
        Ok(utc) if utc.year() >= 1 => Ok(utc),
        _ => Err(NO_DATE_TIME),
    }
}

fn spell_time(time: Time, creator: Creator) -> Result<String, Reason> {
    let nanoseconds = time.subsec_nanosecond();
    let has_nanoseconds = nanoseconds % 1000 != 0;
    let format = match creator {
        Creator::Other if has_nanoseconds => "%H:%M:%S%.9f",
        _ if has_nanoseconds => return Err("is finer than the column's microseconds. Round it"),
        Creator::Django | Creator::Other if nanoseconds == 0 => "%H:%M:%S",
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
    let mut zones = ["Z", "+00:00", "-00:00"].iter();
    let without_zone = zones.find_map(|zone| shape.strip_suffix(zone));
    let time = without_zone.unwrap_or(shape).trim_end();

    match time.strip_prefix("00:00:00.0") {
        Some(decimals) => decimals.bytes().all(|byte| byte == b'0'),
        None => matches!(time, "00:00" | "00:00:00"),
    }
}
