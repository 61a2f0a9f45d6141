//! Time zones, from the system's database.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{PoisonError, RwLock};
use std::{env, fs};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use rusqlite::Result;

use super::super::arguments::invalid;
use super::calendar::number;

const DEFAULT_DIRECTORY: &str = "/usr/share/zoneinfo";
const MAX_NAME_BYTES: usize = 64;
/// No zone is further from UTC.
const MAX_OFFSET_SECONDS: i64 = 24 * 3600;
/// After 400 years, the calendar repeats with its weekdays.
const CALENDAR_CYCLE_SECONDS: i64 = 146_097 * 24 * 3600;

/// The seconds to add to a local time of the zone `stored`, to get the local time of `wanted`.
///
/// An offset after the name `wanted` is added first. An empty name `stored` is UTC.
pub(super) fn shift(local: i64, stored: &[u8], wanted: &[u8]) -> Result<i64> {
    thread_local! {
        /// A statement names the same zones for each of its rows.
        static LAST: RefCell<Option<Conversion>> = const { RefCell::new(None) };
    }

    LAST.with_borrow_mut(|last| {
        let conversion = match last {
            Some(last) if last.stored == stored && last.wanted == wanted => last,
            _ => last.insert(Conversion::load(stored, wanted)?),
        };
        conversion.shift(local)
    })
}

/// Two time zones, with the names by which a statement has asked for them.
struct Conversion {
    stored: Vec<u8>,
    wanted: Vec<u8>,
    from: TimeZone,
    to: TimeZone,
    added_seconds: i64,
}

impl Conversion {
    fn load(stored: &[u8], wanted: &[u8]) -> Result<Self> {
        let (from, to) = (
            String::from_utf8_lossy(stored),
            String::from_utf8_lossy(wanted),
        );
        let (to, added_seconds) = split_offset(&to).unwrap_or((&to, 0));

        Ok(Self {
            from: load(&from)?,
            to: load(if to.is_empty() { &from } else { to })?,
            added_seconds,
            stored: stored.to_vec(),
            wanted: wanted.to_vec(),
        })
    }

    fn shift(&self, local: i64) -> Result<i64> {
        let added = self.added_seconds;
        let to_utc = added - offset_of_local(&self.from, local + added)?;
        Ok(to_utc + offset(&self.to, local + to_utc)?)
    }
}

/// Splits `+HH`, `+HHMM` or `+HH:MM`, or the same with a minus, from a name. As in Django, this
/// includes the end of `Etc/GMT+10`.
fn split_offset(name: &str) -> Option<(&str, i64)> {
    let (name, offset) = name.split_at(name.rfind(['+', '-'])?);
    let (sign, digits) = offset.split_at(1);
    let (hours, minutes) = digits.split_once(':').or(digits.split_at_checked(2))?;
    let minutes = if minutes.is_empty() { "0" } else { minutes };

    let minutes = i64::from(number::<u8>(hours)?) * 60 + i64::from(number::<u8>(minutes)?);
    let seconds = minutes * 60;
    Some((name, if sign == "-" { -seconds } else { seconds }))
}

fn offset(zone: &TimeZone, utc: i64) -> Result<i64> {
    // The timestamps of jiff end on 9999-12-30, and programs write 9999-12-31 for "never".
    let is_too_late = utc > Timestamp::MAX.as_second();
    let utc = if is_too_late {
        utc - CALENDAR_CYCLE_SECONDS
    } else {
        utc
    };

    let time = Timestamp::from_second(utc).map_err(invalid)?;
    Ok(zone.to_offset(time).seconds().into())
}

/// As in Python, a time that is repeated or skipped has the offset before the change.
fn offset_of_local(zone: &TimeZone, local: i64) -> Result<i64> {
    if *zone == TimeZone::UTC {
        return Ok(0);
    }

    let before = offset(zone, local - MAX_OFFSET_SECONDS)?;
    let after = offset(zone, local + MAX_OFFSET_SECONDS)?;
    offset(zone, local - before.max(after))
}

/// A zone is read once, so that results do not change while the process runs.
fn load(name: &str) -> Result<TimeZone> {
    static LOADED: RwLock<BTreeMap<String, TimeZone>> = RwLock::new(BTreeMap::new());
    if let Some(zone) = (LOADED.read().unwrap_or_else(PoisonError::into_inner)).get(name) {
        return Ok(zone.clone());
    }

    let zone = read(name).ok_or_else(|| {
        invalid(format_args!(
            "no such time zone: {name:.MAX_NAME_BYTES$}; check the name, and that the node's \
             system has the package tzdata"
        ))
    })?;

    // Another thread may have read the zone meanwhile, and its copy stays.
    let mut loaded = LOADED.write().unwrap_or_else(PoisonError::into_inner);
    let zone = loaded.entry(name.to_owned()).or_insert(zone);
    Ok(zone.clone())
}

fn read(name: &str) -> Option<TimeZone> {
    if matches!(name, "" | "UTC") {
        return Some(TimeZone::UTC);
    }

    // This keeps a client inside the directory, and from `localtime`, which differs between nodes.
    let is_part = |part: &str| part.starts_with(|first: char| first.is_ascii_uppercase());
    if name.len() > MAX_NAME_BYTES || !name.split('/').all(is_part) {
        return None;
    }

    let directory = env::var_os("TZDIR").map_or_else(|| DEFAULT_DIRECTORY.into(), PathBuf::from);
    TimeZone::tzif(name, &fs::read(directory.join(name)).ok()?).ok()
}
