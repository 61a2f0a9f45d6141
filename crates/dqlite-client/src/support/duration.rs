//! Durations in flags, URLs, environment variables and configuration files.
//!
//! A duration is a number and a unit: `500ms`, `1.5s`, `10m`, `3h` or `7d`. The meaning of a number
//! without a unit depends on its place: `.timeout 5` is 5 ms, as in `sqlite3`, `?timeout=5` is
//! 5 s, and `--timeout 5` is an error. So each caller names the meaning.

use std::time::Duration;

/// The units, with their seconds. `ms` precedes `s`, because `5ms` also ends with `s`.
const UNITS: [(&str, f64); 5] = [
    ("ms", 0.001),
    ("s", 1.0),
    ("m", 60.0),
    ("h", 3600.0),
    ("d", 86_400.0),
];

/// The meaning of a number without a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BareNumber {
    /// `5` is `5ms`.
    Milliseconds,
    /// `5` is `5s`.
    Seconds,
    /// `5` is an error.
    Invalid,
}

/// Parses a duration, which may be zero. The error says what to write.
pub fn parse(text: &str, bare: BareNumber) -> Result<Duration, String> {
    let invalid = || format!("{text:?} is not a valid duration; write 500ms, 2s, 10m, 3h or 7d");

    let (number, unit_seconds) = match (split_unit(text), bare) {
        (Some(parts), _) => parts,
        (None, BareNumber::Milliseconds) => (text, 0.001),
        (None, BareNumber::Seconds) => (text, 1.0),
        (None, BareNumber::Invalid) => return Err(invalid()),
    };

    let number: f64 = number.parse().map_err(|_| invalid())?;
    Duration::try_from_secs_f64(number * unit_seconds).map_err(|_| invalid())
}

/// Parses a duration that must not be zero, such as a timeout or an interval.
pub fn parse_positive(text: &str, bare: BareNumber) -> Result<Duration, String> {
    let duration = parse(text, bare)?;
    if duration.is_zero() {
        return Err(format!(
            "{text:?} is not a valid duration; write one above zero"
        ));
    }
    Ok(duration)
}

/// Returns the text before the unit, and the seconds of the unit.
fn split_unit(text: &str) -> Option<(&str, f64)> {
    for (unit, seconds) in UNITS {
        if let Some(number) = text.strip_suffix(unit) {
            return Some((number, seconds));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::BareNumber::{Invalid, Milliseconds, Seconds};
    use super::*;

    #[test]
    fn unit_means_the_same_in_every_place() {
        for (text, milliseconds) in [
            ("250ms", 250),
            ("1.5s", 1500),
            ("1e3ms", 1000),
            ("5m", 300_000),
            ("3h", 10_800_000),
            ("0.5d", 43_200_000),
        ] {
            for bare in [Milliseconds, Seconds, Invalid] {
                let expected = Duration::from_millis(milliseconds);
                assert_eq!(parse(text, bare), Ok(expected), "{text}");
            }
        }
    }

    #[test]
    fn bare_number_has_the_unit_of_its_place() {
        assert_eq!(parse("5", Milliseconds), Ok(Duration::from_millis(5)));
        assert_eq!(parse("5", Seconds), Ok(Duration::from_secs(5)));
        assert!(parse("5", Invalid).is_err());
    }

    #[test]
    fn zero_is_not_positive() {
        for text in ["0", "0s", "1e-12s"] {
            assert_eq!(parse(text, Seconds), Ok(Duration::ZERO));
            let error = parse_positive(text, Seconds).unwrap_err();
            assert!(error.contains("above zero"), "{error}");
        }
    }

    #[test]
    fn other_texts_are_errors() {
        for text in ["", "s", "soon", "-1", "5w", "1h30m", "nan", "infs", "1e30d"] {
            let error = parse(text, Seconds).unwrap_err();
            assert!(error.contains("is not a valid duration"), "{error}");
        }
    }
}
