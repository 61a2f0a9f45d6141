//! PURE. Dates and times without a time zone, in the text that Django stores.

use std::str::FromStr;

use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, datetime};

/// In microseconds.
pub(super) const SECOND: i64 = 1_000_000;
const MINUTE: i64 = 60 * SECOND;
const HOUR: i64 = 60 * MINUTE;
pub(super) const DAY: i64 = 24 * HOUR;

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
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (date, time) = text.split_once([' ', 'T']).unwrap_or((text, "00:00"));

        let mut fields = date.splitn(3, '-');
        let year = number(fields.next()?)?;
        let (month, day) = (number(fields.next()?)?, number(fields.next()?)?);

        let midnight = Self::of_date(year, month, day)?;
        Self::new(midnight.microseconds() + Self::parse_time(time)?.microseconds())
    }

    /// Reads `HH:MM[:SS[.ffffff]]` as a time of the first day of 1970. An offset is ignored.
    pub(super) fn parse_time(text: &str) -> Option<Self> {
        let time = text.split(['+', '-', 'Z']).next()?;
        let (time, fraction) = time.split_once('.').unwrap_or((time, ""));

        let mut fields = time.splitn(3, ':').map(number::<i64>);
        let (hour, minute) = (fields.next()??, fields.next()??);
        let second = fields.next().unwrap_or(Some(0))?;
        // The fraction is cut or filled to six digits, so `.5` is 500,000 microseconds.
        let fraction = number::<i64>(&format!("{fraction:0<6.6}"))?;

        // A leap second counts as the first one of the next minute.
        if hour >= 24 || minute >= 60 || second > 60 {
            return None;
        }
        Self::new(hour * HOUR + minute * MINUTE + second * SECOND + fraction)
    }

    fn of_date(year: i16, month: i8, day: i8) -> Option<Self> {
        let date = Date::new(year, month, day).ok()?;
        (year >= 1).then(|| Self(date.at(0, 0, 0, 0)))
    }

    /// Since the start of 1970, rounded down.
    pub(super) fn seconds(self) -> i64 {
        let whole = self
            .0
            .date()
            .at(self.0.hour(), self.0.minute(), self.0.second(), 0);
        whole.duration_since(EPOCH).as_secs()
    }

    /// Since the start of 1970.
    pub(super) fn microseconds(self) -> i64 {
        self.seconds() * SECOND + self.fraction()
    }

    /// The part with this name of Django's `Extract`; `None` for another name.
    pub(super) fn part(self, name: &str) -> Option<i64> {
        Some(match name {
            "year" => self.0.year().into(),
            "iso_year" => self.0.iso_week_date().year().into(),
            "quarter" => ((self.0.month() + 2) / 3).into(),
            "month" => self.0.month().into(),
            "week" => self.0.iso_week_date().week().into(),
            "day" => self.0.day().into(),
            "week_day" => self.0.weekday().to_sunday_one_offset().into(),
            "iso_week_day" => self.days_since_monday() + 1,
            "hour" => self.0.hour().into(),
            "minute" => self.0.minute().into(),
            "second" => self.0.second().into(),
            "microsecond" => self.fraction(),
            _ => return None,
        })
    }

    /// The start of the period with this name of Django's `Trunc`; `None` for another name.
    pub(super) fn start_of(self, name: &str) -> Option<Self> {
        let (year, month) = (self.0.year(), self.0.month());
        match name {
            "year" => Self::of_date(year, 1, 1),
            "quarter" => Self::of_date(year, month - (month - 1) % 3, 1),
            "month" => Self::of_date(year, month, 1),
            "week" => Self::new(self.monday()),
            "day" => Self::new(self.rounded_down(DAY)),
            "hour" => Self::new(self.rounded_down(HOUR)),
            "minute" => Self::new(self.rounded_down(MINUTE)),
            "second" => Self::new(self.rounded_down(SECOND)),
            _ => None,
        }
    }

    pub(super) fn text(self) -> String {
        format!("{} {}", self.date_text(), self.time_text())
    }

    pub(super) fn date_text(self) -> String {
        let (year, month, day) = (self.0.year(), self.0.month(), self.0.day());
        format!("{year:04}-{month:02}-{day:02}")
    }

    pub(super) fn time_text(self) -> String {
        let (hour, minute, second) = (self.0.hour(), self.0.minute(), self.0.second());
        match self.fraction() {
            0 => format!("{hour:02}:{minute:02}:{second:02}"),
            fraction => format!("{hour:02}:{minute:02}:{second:02}.{fraction:06}"),
        }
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

/// Reads digits, and nothing else.
pub(super) fn number<T: FromStr>(digits: &str) -> Option<T> {
    let is_plain = digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|_| is_plain)
}
