//! PURE. Dates and times without a time zone, in the text that Django stores.

use std::ops::Range;
use std::str::FromStr;

use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time, datetime};
use rusqlite::ToSql;
use rusqlite::types::{Assign, ValueRef};

/// In microseconds.
pub(super) const SECOND: i64 = 1_000_000;
const MINUTE: i64 = 60 * SECOND;
const HOUR: i64 = 60 * MINUTE;
pub(super) const DAY: i64 = 24 * HOUR;

const NANOSECONDS_OF_DIGITS: [i32; 6] = [100_000_000, 10_000_000, 1_000_000, 100_000, 10_000, 1000];

const EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);

/// A date and time in the years 1 to 9999, to the microsecond.
#[derive(Clone, Copy)]
pub(super) struct Moment(DateTime);

impl Moment {
    /// The moment this many microseconds after the start of 1970.
    pub(super) fn new(microseconds: i64) -> Option<Self> {
        let moment = EPOCH
            .checked_add(SignedDuration::from_micros(microseconds))
            .ok()?;
        (1..=9999).contains(&moment.year()).then_some(Self(moment))
    }

    /// Reads `YYYY-MM-DD`, which a blank or `T` and a time may follow.
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        let mut fields = Fields(text);
        let year = fields.number()?;
        let month = fields.after(b"-")?.number()?;
        let day = fields.after(b"-")?.number()?;

        let midnight = Self::of_date(year, month, day)?;
        if fields.0.is_empty() {
            return Some(midnight);
        }
        midnight.at(fields.after(b" T")?)
    }

    /// Reads `HH:MM[:SS[.ffffff]]` as a time of the first day of 1970. An offset is ignored.
    pub(super) fn parse_time(text: &[u8]) -> Option<Self> {
        Self(EPOCH).at(&mut Fields(text))
    }

    /// This day at the time that the fields have.
    fn at(self, fields: &mut Fields<'_>) -> Option<Self> {
        let hour = fields.number()?;
        let minute = fields.after(b":")?.number()?;
        let second = fields.after(b":").map_or(Some(0), Fields::number)?;
        let fraction = fields.after(b".").map_or_default(Fields::digits);
        if fraction.len() < 6 && !fields.0.is_empty() {
            fields.after(b"+-Z")?;
        }

        // The fraction is cut or filled to six digits, so `.5` is 500,000 microseconds.
        let mut nanoseconds = 0;
        for (digit, unit) in fraction.iter().zip(NANOSECONDS_OF_DIGITS) {
            nanoseconds += i32::from(digit - b'0') * unit;
        }

        // A leap second counts as the first one of the next minute.
        let is_leap = second == 60;
        let time = Time::new(hour, minute, second - i8::from(is_leap), nanoseconds).ok()?;
        let moment = Self(self.0.date().to_datetime(time));
        if is_leap {
            Self::new(moment.microseconds() + SECOND)
        } else {
            Some(moment)
        }
    }

    fn of_date(year: i16, month: i8, day: i8) -> Option<Self> {
        let date = Date::new(year, month, day).ok()?;
        (year >= 1).then(|| Self(date.at(0, 0, 0, 0)))
    }

    /// Since the start of 1970.
    pub(super) fn microseconds(self) -> i64 {
        let midnight = self.0.date().duration_since(EPOCH.date()).as_secs();
        let minutes = i64::from(self.0.hour()) * 60 + i64::from(self.0.minute());
        (midnight + minutes * 60 + i64::from(self.0.second())) * SECOND + self.fraction()
    }

    /// The part with this name of Django's `Extract`; `None` for another name.
    pub(super) fn part(self, name: &[u8]) -> Option<i64> {
        Some(match name {
            b"year" => self.0.year().into(),
            b"iso_year" => self.0.iso_week_date().year().into(),
            b"quarter" => ((self.0.month() + 2) / 3).into(),
            b"month" => self.0.month().into(),
            b"week" => self.0.iso_week_date().week().into(),
            b"day" => self.0.day().into(),
            b"week_day" => self.0.weekday().to_sunday_one_offset().into(),
            b"iso_week_day" => self.days_since_monday() + 1,
            b"hour" => self.0.hour().into(),
            b"minute" => self.0.minute().into(),
            b"second" => self.0.second().into(),
            b"microsecond" => self.fraction(),
            _ => return None,
        })
    }

    /// The start of the period with this name of Django's `Trunc`; `None` for another name.
    pub(super) fn start_of(self, name: &[u8]) -> Option<Self> {
        let (year, month) = (self.0.year(), self.0.month());
        match name {
            b"year" => Self::of_date(year, 1, 1),
            b"quarter" => Self::of_date(year, month - (month - 1) % 3, 1),
            b"month" => Self::of_date(year, month, 1),
            b"week" => Self::new(self.monday()),
            b"day" => Self::new(self.rounded_down(DAY)),
            b"hour" => Self::new(self.rounded_down(HOUR)),
            b"minute" => Self::new(self.rounded_down(MINUTE)),
            b"second" => Self::new(self.rounded_down(SECOND)),
            _ => None,
        }
    }

    /// As in Python, a whole second has no fraction.
    pub(super) fn text(self) -> Printed {
        let mut text = *b"YYYY-MM-DD hh:mm:ss.ffffff";
        let mut put = |place: Range<usize>, mut number: u32| {
            for digit in text[place].iter_mut().rev() {
                *digit = b'0' + (number % 10) as u8;
                number /= 10;
            }
        };
        let microseconds = self.0.subsec_nanosecond().unsigned_abs() / 1000;

        put(0..4, self.0.year().unsigned_abs().into());
        put(5..7, self.0.month().unsigned_abs().into());
        put(8..10, self.0.day().unsigned_abs().into());
        put(11..13, self.0.hour().unsigned_abs().into());
        put(14..16, self.0.minute().unsigned_abs().into());
        put(17..19, self.0.second().unsigned_abs().into());
        put(20..26, microseconds);

        let shown = if microseconds == 0 { 0..19 } else { 0..26 };
        Printed { text, shown }
    }

    pub(super) fn date_text(self) -> Printed {
        let mut printed = self.text();
        printed.shown.end = "YYYY-MM-DD".len();
        printed
    }

    pub(super) fn time_text(self) -> Printed {
        let mut printed = self.text();
        printed.shown.start = "YYYY-MM-DD ".len();
        printed
    }

    fn fraction(self) -> i64 {
        (self.0.subsec_nanosecond() / 1000).into()
    }

    fn days_since_monday(self) -> i64 {
        self.0.weekday().to_monday_zero_offset().into()
    }

    fn monday(self) -> i64 {
        self.rounded_down(DAY) - self.days_since_monday() * DAY
    }

    fn rounded_down(self, unit: i64) -> i64 {
        self.microseconds().div_euclid(unit) * unit
    }
}

/// The text of a moment, or a part of it. A report prints one for each row, so it is no `String`.
pub(super) struct Printed {
    text: [u8; 26],
    shown: Range<usize>,
}

impl Printed {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.text[self.shown.clone()]
    }
}

impl ToSql for Printed {
    fn to_sql(&self, result: Assign<'_>) -> rusqlite::Result<()> {
        ValueRef::Text(self.bytes()).to_sql(result)
    }
}

/// The unread rest of a text. A report reads one for each row, so nothing here allocates.
struct Fields<'t>(&'t [u8]);

impl<'t> Fields<'t> {
    /// Reads one of these separators.
    fn after(&mut self, separators: &[u8]) -> Option<&mut Self> {
        let (first, rest) = self.0.split_first()?;
        separators.contains(first).then(|| {
            self.0 = rest;
            self
        })
    }

    fn number<T: TryFrom<u32>>(&mut self) -> Option<T> {
        let digits = self.digits();
        let mut number = u32::from(*digits.first()? - b'0');
        for digit in &digits[1..] {
            number = number.checked_mul(10)?.checked_add((digit - b'0').into())?;
        }
        number.try_into().ok()
    }

    fn digits(&mut self) -> &'t [u8] {
        let length = self.0.iter().take_while(|it| it.is_ascii_digit()).count();
        self.0.split_off(..length).unwrap_or_default()
    }
}

/// Reads digits, and nothing else.
pub(super) fn number<T: FromStr>(digits: &str) -> Option<T> {
    let is_plain = digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|_| is_plain)
}
