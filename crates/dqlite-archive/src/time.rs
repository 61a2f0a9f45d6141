//! The times of points.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::fmt::rfc2822;

const ACCESS_LOG: &str = "%d/%b/%Y:%H:%M:%S %z";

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

        let time = iso_8601(text)
            .or_else(|| rfc_2822(text))
            .or_else(|| Timestamp::strptime(ACCESS_LOG, text).ok())?;
        time.as_millisecond().try_into().ok().map(Self)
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
        match Timestamp::from_nanosecond(i128::from(self.0) * 1_000_000) {
            Ok(time) => write!(f, "{time:.3}"),
            Err(_) => write!(f, "{} ms after 1970", self.0),
        }
    }
}

/// Logs and people put a space before the zone, and write UTC or GMT for Z. Other names of zones
/// stay invalid, because many are ambiguous.
fn iso_8601(text: &str) -> Option<Timestamp> {
    let (date, rest) = text.split_once([' ', 'T', 't'])?;
    let mut clock: String = rest.split_whitespace().collect();
    for name in ["+0000UTC", "UTC", "GMT"] {
        clock = clock.replace(name, "Z");
    }
    format!("{date}T{clock}").parse().ok()
}

fn rfc_2822(text: &str) -> Option<Timestamp> {
    // The standard takes a name that it does not know, such as CET, for UTC. It ignores a comment
    // after the zone, as in `CET (UTC+1)`.
    let before_comment = text.split('(').next()?;
    let zone = before_comment.split_whitespace().last()?;
    if !zone.starts_with(['+', '-']) && zone != "GMT" {
        return None;
    }
    rfc2822::DateTimeParser::new().parse_timestamp(text).ok()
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
            "Sun, 01 Mar 2026 15:30:00 +0100 (CET)",
            "Sun, 01 Mar 2026 14:30:00 GMT",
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
        assert_eq!(read("Sun, 01 Mar 2026 15:30:00 CET"), None);
        assert_eq!(read("Sun, 01 Mar 2026 15:30:00 GMT+1"), None);
        assert_eq!(read("Sun, 01 Mar 2026 15:30:00 CET (UTC+1)"), None);
        assert_eq!(
            [read("2026-03-01"), read("@-1"), read("@nan")],
            [None, None, None]
        );
    }
}
