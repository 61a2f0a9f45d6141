//! The times of points.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use time::OffsetDateTime;
use time::format_description::well_known::{Rfc2822, Rfc3339};
use time::macros::format_description;

/// Milliseconds since 1970. Its text is RFC 3339, in UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time(pub u64);

impl Time {
    /// The time of this machine.
    pub fn now() -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        Self(milliseconds(since.unwrap_or_default()))
    }

    /// Reads RFC 3339 and the forms of logs, or `@SECONDS` since 1970. The zone is required.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        if let Some(seconds) = text.strip_prefix('@') {
            let since = Duration::try_from_secs_f64(seconds.parse().ok()?).ok()?;
            // A binary fraction can lie just below the written millisecond.
            return Some(Self(milliseconds(
                since.saturating_add(Duration::from_micros(1)),
            )));
        }
        let access_log = format_description!(
            "[day]/[month repr:short]/[year]:[hour]:[minute]:[second] \
             [offset_hour sign:mandatory][offset_minute]"
        );
        let time = OffsetDateTime::parse(&as_rfc_3339(text), &Rfc3339)
            .or_else(|_| OffsetDateTime::parse(text, &Rfc2822))
            .or_else(|_| OffsetDateTime::parse(text, access_log));
        let ms = time.ok()?.unix_timestamp_nanos() / 1_000_000;
        ms.try_into().ok().map(Self)
    }

    /// The time that is this much earlier.
    #[must_use]
    pub fn minus(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(milliseconds(duration)))
    }

    pub(crate) fn plus(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(milliseconds(duration)))
    }

    /// Zero if `earlier` is not earlier.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let format = format_description!(
            "[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z"
        );
        let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(self.0) * 1_000_000);
        match time.ok().and_then(|time| time.format(format).ok()) {
            Some(text) => f.write_str(&text),
            None => write!(f, "{} ms after 1970", self.0),
        }
    }
}

/// Completes a date, a time and a zone as logs and people write them. Other names of zones than
/// UTC and GMT stay invalid, because many are ambiguous.
fn as_rfc_3339(text: &str) -> String {
    let (date, rest) = text.split_once([' ', 'T', 't']).unwrap_or_default();
    let is_of_clock = |it: char| it.is_ascii_digit() || ":.,".contains(it);
    let zone = rest.trim_start_matches(is_of_clock);
    let clock = rest[..rest.len() - zone.len()].replace(',', ".");
    let seconds = if clock.len() == "00:00".len() {
        ":00"
    } else {
        ""
    };
    let zone = match zone.split_whitespace().collect::<Vec<_>>()[..] {
        ["UTC" | "GMT" | "Z" | "z"] | ["+0000", "UTC"] => "Z".to_owned(),
        [offset] if offset.starts_with(['+', '-']) => match offset.split_at_checked("+00".len()) {
            Some((hours, "")) => format!("{hours}:00"),
            Some((hours, minutes)) => format!("{hours}:{}", minutes.trim_start_matches(':')),
            None => String::new(),
        },
        _ => String::new(),
    };
    format!("{date}T{clock}{seconds}{zone}")
}

fn milliseconds(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_with_a_zone_are_read_and_others_refused() {
        let read = |text: &str| Time::parse(text).map(|it| it.to_string());
        for text in [
            "2026-03-01T14:30:00Z",
            "2026-03-01 14:30 UTC",
            "2026-03-01 14:30:00+00",
            "2026-03-01T20:00:00+0530",
            "2026-03-01 09:30:00 -05:00",
            "2026-03-01 14:30:00 +0000 UTC",
            "Sun, 01 Mar 2026 15:30:00 +0100",
            "01/Mar/2026:07:30:00 -0700",
            "@1772375400",
        ] {
            assert_eq!(
                read(text).as_deref(),
                Some("2026-03-01T14:30:00.000Z"),
                "{text}"
            );
        }
        for text in ["2026-03-01 14:30:00,123 GMT", "@1772375400.123"] {
            assert_eq!(
                read(text).as_deref(),
                Some("2026-03-01T14:30:00.123Z"),
                "{text}"
            );
        }
        for zone in ["", " CET", " UTC+1", "+1", "+0é"] {
            assert_eq!(read(&format!("2026-03-01 14:30:00{zone}")), None, "{zone}");
        }
        assert_eq!(
            [read("2026-03-01"), read("@-1"), read("@nan")],
            [None, None, None]
        );
    }
}
