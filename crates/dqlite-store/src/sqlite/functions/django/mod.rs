//! The functions of dates and times that Django's SQLite backend puts into queries and schemas.
//!
//! A value that is no date or time gives NULL, as in SQLite's own functions. Durations are
//! microseconds. The functions have the prefix `django_`:
//!
//! - `date_extract(part, x)`, `time_extract(part, x)` and `datetime_extract(part, x, zone, stored)`
//!   give a part, named as in Django's `Extract`.
//! - `date_trunc`, `time_trunc` and `datetime_trunc` take `(period, x, zone, stored)`, and give the
//!   start of a period, named as in Django's `Trunc`.
//! - `datetime_cast_date` and `datetime_cast_time` take `(x, zone, stored)`.
//! - `timestamp_diff(a, b)` and `time_diff(a, b)` give `a` minus `b`.
//! - `format_dtdelta(operator, a, b)` gives a date plus or minus a duration, or a duration times or
//!   divided by a number.
//!
//! `x` is converted from the time zone `stored` to `zone`, unless `zone` is NULL.

mod calendar;
mod time_zone;

use rusqlite::functions::Context;
use rusqlite::types::{Value, ValueRef};
use rusqlite::{Connection, Error, Result};

use self::calendar::{DAY, Moment, SECOND};
use super::arguments::{bytes, integer, invalid, real, text};
use super::{add_deterministic, add_pure};

pub(super) fn add(sqlite: &Connection) -> Result<()> {
    add_pure(sqlite, "django_date_extract", 2, |call| {
        part(call, date_time(call, 1))
    })?;
    add_pure(sqlite, "django_time_extract", 2, |call| {
        part(call, time(call, 1))
    })?;
    add_pure(sqlite, "django_timestamp_diff", 2, |call| {
        Ok(difference(date_time(call, 0), date_time(call, 1)))
    })?;
    add_pure(sqlite, "django_time_diff", 2, |call| {
        Ok(difference(time(call, 0), time(call, 1)))
    })?;
    add_pure(sqlite, "django_format_dtdelta", 3, calculate)?;

    // The last arguments of these functions are two time zones, which may be NULL.
    let add_local = |name, arguments, function: fn(&Context<'_>) -> Result<_>| {
        add_deterministic(sqlite, name, arguments, function)
    };
    add_local("django_datetime_cast_date", 3, |call| {
        Ok(local(call, 0)?.map(Moment::date_text))
    })?;
    add_local("django_datetime_cast_time", 3, |call| {
        Ok(local(call, 0)?.map(Moment::time_text))
    })?;
    add_local("django_date_trunc", 4, |call| {
        Ok(start(call, local(call, 1)?)?.map(Moment::date_text))
    })?;
    add_local("django_time_trunc", 4, |call| {
        let moment = local(call, 1)?.or_else(|| time(call, 1));
        Ok(start(call, moment)?.map(Moment::time_text))
    })?;
    add_local("django_datetime_trunc", 4, |call| {
        Ok(start(call, local(call, 1)?)?.map(Moment::text))
    })?;
    add_deterministic(sqlite, "django_datetime_extract", 4, |call| {
        part(call, local(call, 1)?)
    })
}

fn date_time(call: &Context<'_>, index: usize) -> Option<Moment> {
    match call.get_raw(index) {
        ValueRef::Text(text) => Moment::parse(text),
        _ => None,
    }
}

fn time(call: &Context<'_>, index: usize) -> Option<Moment> {
    match call.get_raw(index) {
        ValueRef::Text(text) => Moment::parse_time(text),
        _ => None,
    }
}

/// An argument in the time zone that the next one names. The last one is the zone of stored values.
fn local(call: &Context<'_>, index: usize) -> Result<Option<Moment>> {
    let Some(moment) = date_time(call, index) else {
        return Ok(None);
    };

    let (wanted, stored) = (bytes(call, index + 1), bytes(call, index + 2));
    if wanted.is_empty() || wanted == stored {
        return Ok(Some(moment));
    }

    let microseconds = moment.microseconds();
    let seconds = time_zone::shift(microseconds.div_euclid(SECOND), &stored, &wanted)?;
    moment_at(microseconds + seconds * SECOND).map(Some)
}

/// The part of a moment that the first argument names.
fn part(call: &Context<'_>, moment: Option<Moment>) -> Result<Option<i64>> {
    let name = bytes(call, 0);
    let part = |moment: Moment| moment.part(&name).ok_or_else(|| unsupported(&name));
    moment.map(part).transpose()
}

/// The start of the period that the first argument names.
fn start(call: &Context<'_>, moment: Option<Moment>) -> Result<Option<Moment>> {
    let name = bytes(call, 0);
    let start = |moment: Moment| moment.start_of(&name).ok_or_else(|| unsupported(&name));
    moment.map(start).transpose()
}

fn difference(left: Option<Moment>, right: Option<Moment>) -> Option<i64> {
    Some(left?.microseconds() - right?.microseconds())
}

/// The first argument is an operator, and the others are its operands.
fn calculate(call: &Context<'_>) -> Result<Value> {
    let operator = text(call, 0)?;
    match (operator.trim(), call.get_raw(1), call.get_raw(2)) {
        ("+", ValueRef::Text(_), _) => sum(call, 1, 2, 1),
        ("+", _, ValueRef::Text(_)) => sum(call, 2, 1, 1),
        ("-", ValueRef::Text(_), _) => sum(call, 1, 2, -1),
        ("+", ..) => checked(duration(call, 1)?.checked_add(duration(call, 2)?)),
        ("-", ..) => checked(duration(call, 1)?.checked_sub(duration(call, 2)?)),
        ("*", ValueRef::Integer(left), ValueRef::Integer(right)) => {
            checked(left.checked_mul(right))
        }
        ("*", ..) => Ok(Value::Real(real(call, 1)? * real(call, 2)?)),
        ("/", ..) => {
            let quotient = real(call, 1)? / real(call, 2)?;
            Ok(quotient.is_finite().then_some(quotient).into())
        }
        (other, ..) => Err(invalid(format_args!("unknown operator {other:?}"))),
    }
}

/// A date, or a date and time, plus or minus a duration. A date moves by whole days, as in Python.
fn sum(call: &Context<'_>, when: usize, by: usize, sign: i64) -> Result<Value> {
    let Some(moment) = date_time(call, when) else {
        return Ok(Value::Null);
    };
    let by = duration(call, by)?;

    let has_time = text(call, when)?.contains(':');
    let result = if has_time {
        moved(moment, by.saturating_mul(sign))?.text()
    } else {
        let days = by.div_euclid(DAY);
        moved(moment, days.saturating_mul(DAY * sign))?.date_text()
    };
    Ok(Value::Text(String::from_utf8_lossy(result.bytes()).into()))
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "it saturates, far beyond the last year"
)]
fn duration(call: &Context<'_>, index: usize) -> Result<i64> {
    match call.get_raw(index) {
        ValueRef::Real(microseconds) => Ok(microseconds.round_ties_even() as i64),
        _ => integer(call, index),
    }
}

fn moved(moment: Moment, microseconds: i64) -> Result<Moment> {
    moment_at(moment.microseconds().saturating_add(microseconds))
}

fn moment_at(microseconds: i64) -> Result<Moment> {
    let moment = Moment::new(microseconds);
    moment.ok_or_else(|| invalid("the date would be outside the years 1 to 9999"))
}

fn checked(microseconds: Option<i64>) -> Result<Value> {
    match microseconds {
        Some(microseconds) => Ok(Value::Integer(microseconds)),
        None => Err(invalid("integer overflow")),
    }
}

fn unsupported(name: &[u8]) -> Error {
    let name = String::from_utf8_lossy(name);
    invalid(format_args!("Unsupported lookup type: '{name}'"))
}
