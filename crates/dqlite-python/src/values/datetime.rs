//! Dates and times: converts text to Python objects, and Python objects to text.

use std::fmt::Write;

use pyo3::prelude::*;
use pyo3::types::{PyDate, PyDateTime, PyDelta, PyTime, PyTzInfo};
use time::{Date, Month, Time};

use crate::errors;

/// The Julian day of 1970-01-01.
const EPOCH: i32 = 2_440_588;

/// Makes PyO3 look up the types of dates while the module is imported. Later, another thread could
/// fork during the lookup; see [`crate::gil::once`].
pub(crate) fn prepare(py: Python<'_>) -> PyResult<()> {
    for text in ["1970-01-01", "1970-01-01 00:00:00Z", "00:00:00+01:00"] {
        let value = from_text(py, text)?.expect("the text is a date or a time");
        to_text(&value)?;
    }
    Ok(())
}

/// Returns the text of a `date`, `time` or `datetime`, as clients in Go, C and Python write it.
///
/// Returns `None` for other types. An offset with a fraction of a second is a `DataError`.
pub(crate) fn to_text<'py>(value: &Bound<'py, PyAny>) -> PyResult<Option<Bound<'py, PyAny>>> {
    let text = if value.is_instance_of::<PyDateTime>() {
        value.call_method1("isoformat", (" ",))?
    } else if value.is_instance_of::<PyDate>() {
        return value.call_method0("isoformat").map(Some);
    } else if value.is_instance_of::<PyTime>() {
        value.call_method0("isoformat")?
    } else {
        return Ok(None);
    };

    let offset = value.call_method0("utcoffset")?;
    if !offset.is_none() && offset.getattr("microseconds")?.extract::<i32>()? != 0 {
        let text = format!(
            "cannot bind {}: its offset has a fraction of a second",
            value.repr()?
        );
        return Err(errors::data(value.py(), text));
    }
    Ok(Some(text))
}

/// Converts the text of a DATE, DATETIME or TIMESTAMP column to a `date`, `datetime` or `time`. A
/// `datetime` is aware if the text has an offset. Returns `None` for any other text.
pub(crate) fn from_text<'py>(py: Python<'py>, text: &str) -> PyResult<Option<Bound<'py, PyAny>>> {
    let mut scan = Scan(text.as_bytes());
    let date = scan.date();
    if date.is_some() && scan.0.is_empty() {
        return date
            .map(|d| Ok(PyDate::new(py, d.year(), d.month().into(), d.day())?.into_any()))
            .transpose();
    }

    if date.is_some() && !(scan.eat(b' ') || scan.eat(b'T')) {
        return Ok(None);
    }
    let Some(time) = scan.time() else {
        return Ok(None);
    };
    let Some(offset) = scan.offset() else {
        return Ok(None);
    };

    let zone = match offset {
        Offset::None => None,
        Offset::Utc => Some(PyTzInfo::utc(py)?.to_owned()),
        Offset::Seconds(seconds) => {
            let delta = PyDelta::new(py, 0, seconds, 0, true)?;
            Some(PyTzInfo::fixed_offset(py, delta)?)
        }
    };

    if let Some(date) = date {
        return date_time(py, date, time, zone.as_ref()).map(Some);
    }
    let (hour, minute, second, micros) = time.as_hms_micro();
    let time = PyTime::new(py, hour, minute, second, micros, zone.as_ref())?;
    Ok(Some(time.into_any()))
}

/// A parsed date or time as a number.
pub(crate) enum Moment {
    /// Days since 1970.
    Day(i64),
    /// Microseconds since 1970 in an unknown time zone.
    Naive(i64),
    /// Microseconds since 1970 in UTC.
    Utc(i64),
}

/// Parses the text of a DATE, DATETIME or TIMESTAMP column; `None` for a time without a date and
/// for any other text.
pub(crate) fn moment(text: &str) -> Option<Moment> {
    let mut scan = Scan(text.as_bytes());
    let day = i64::from(scan.date()?.to_julian_day() - EPOCH);
    if scan.0.is_empty() {
        return Some(Moment::Day(day));
    }

    if !(scan.eat(b' ') || scan.eat(b'T')) {
        return None;
    }
    let time = scan.time()?;

    let minutes = i64::from(time.hour()) * 60 + i64::from(time.minute());
    let seconds = (day * 1_440 + minutes) * 60 + i64::from(time.second());
    let at =
        |offset: i32| (seconds - i64::from(offset)) * 1_000_000 + i64::from(time.microsecond());
    Some(match scan.offset()? {
        Offset::None => Moment::Naive(at(0)),
        Offset::Utc => Moment::Utc(at(0)),
        Offset::Seconds(offset) => Moment::Utc(at(offset)),
    })
}

/// Appends the text of a day, counted from 1970. Returns `None` outside the years 1 to 9999.
pub(crate) fn write_day(out: &mut String, day: i64) -> Option<()> {
    let (year, month, day) = date_of(day)?.to_calendar_date();
    write!(out, "{year:04}-{:02}-{day:02}", u8::from(month)).ok()
}

fn date_time<'py>(
    py: Python<'py>,
    date: Date,
    time: Time,
    zone: Option<&Bound<'py, PyTzInfo>>,
) -> PyResult<Bound<'py, PyAny>> {
    let (year, month, day) = (date.year(), date.month().into(), date.day());
    let (hour, minute, second, micros) = time.as_hms_micro();
    Ok(PyDateTime::new(py, year, month, day, hour, minute, second, micros, zone)?.into_any())
}

/// The date of a day, counted from 1970; `None` outside the years 1 to 9999, which Python has.
fn date_of(day: i64) -> Option<Date> {
    let julian_day = i32::try_from(day).ok()?.checked_add(EPOCH)?;
    Date::from_julian_day(julian_day)
        .ok()
        .filter(is_known_to_python)
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "it is a filter")]
fn is_known_to_python(date: &Date) -> bool {
    (1..=9999).contains(&date.year())
}

enum Offset {
    None,
    Utc,
    Seconds(i32),
}

/// A parser for fixed-width digits.
struct Scan<'a>(&'a [u8]);

impl Scan<'_> {
    fn eat(&mut self, byte: u8) -> bool {
        let found = self.0.first() == Some(&byte);
        if found {
            self.0 = &self.0[1..];
        }
        found
    }

    fn digits(&mut self, count: usize) -> Option<u32> {
        let digits = self
            .0
            .get(..count)
            .filter(|digits| digits.iter().all(u8::is_ascii_digit))?;
        self.0 = &self.0[count..];
        Some(
            digits
                .iter()
                .fold(0, |number, digit| number * 10 + u32::from(digit - b'0')),
        )
    }

    fn pair(&mut self, limit: u8) -> Option<u8> {
        u8::try_from(self.digits(2)?)
            .ok()
            .filter(|number| *number < limit)
    }

    /// Parses `YYYY-MM-DD`. Consumes nothing if there is no date.
    fn date(&mut self) -> Option<Date> {
        let before = self.0;
        let date = self.date_parts().filter(is_known_to_python);
        if date.is_none() {
            self.0 = before;
        }
        date
    }

    fn date_parts(&mut self) -> Option<Date> {
        let year = i32::try_from(self.digits(4)?).ok()?;
        let month = self.eat(b'-').then(|| self.pair(13))??;
        let day = self.eat(b'-').then(|| self.pair(32))??;
        Date::from_calendar_date(year, Month::try_from(month).ok()?, day).ok()
    }

    /// Parses `HH:MM[:SS[.fraction]]`. Digits after the microseconds are dropped.
    fn time(&mut self) -> Option<Time> {
        let hour = self.pair(24)?;
        let minute = self.eat(b':').then(|| self.pair(60))??;
        let second = if self.eat(b':') { self.pair(60)? } else { 0 };

        let mut micros = 0;
        if self.eat(b'.') {
            let digits = self
                .0
                .iter()
                .take_while(|byte| byte.is_ascii_digit())
                .count();
            if digits == 0 {
                return None;
            }
            let kept = digits.min(6);
            micros = self.digits(kept)? * 10_u32.pow(u32::try_from(6 - kept).ok()?);
            self.0 = &self.0[digits - kept..];
        }

        Time::from_hms_micro(hour, minute, second, micros).ok()
    }

    /// Parses the end of a time: nothing, `Z`, or `±HH:MM[:SS]`.
    fn offset(&mut self) -> Option<Offset> {
        if self.0.is_empty() {
            return Some(Offset::None);
        }
        if self.0 == b"Z" {
            return Some(Offset::Utc);
        }

        let sign = if self.eat(b'-') {
            -1
        } else if self.eat(b'+') {
            1
        } else {
            return None;
        };

        let hours = self.pair(24)?;
        let minutes = self.eat(b':').then(|| self.pair(60))??;
        let seconds = if self.eat(b':') { self.pair(60)? } else { 0 };
        let total = i32::from(hours) * 3_600 + i32::from(minutes) * 60 + i32::from(seconds);
        match (self.0.is_empty(), total) {
            (false, _) => None,
            (true, 0) => Some(Offset::Utc),
            (true, _) => Some(Offset::Seconds(sign * total)),
        }
    }
}
