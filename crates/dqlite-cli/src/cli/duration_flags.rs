//! The flags that take a duration. Each needs a unit, because `--every 3600` may mean an hour to
//! its author, and `--timeout 5000` five seconds.

use std::time::Duration;

use dqlite_client::internal::duration::{BareNumber, parse, parse_positive};

/// Parses a short time, such as `--timeout`.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    positive(text, &["s", "ms"])
}

/// Parses a long time, such as `--keep`.
pub(crate) fn long_duration(text: &str) -> Result<Duration, String> {
    positive(text, &["d", "h"])
}

/// Parses the timeout of go-dqlite's shell or of a profile, whose bare number means milliseconds.
pub(crate) fn milliseconds(text: &str) -> Result<Duration, String> {
    parse_positive(text, BareNumber::Milliseconds)
}

/// Parses a time above zero. The error for a bare number shows it with the `likely_units`.
pub(crate) fn positive(text: &str, likely_units: &[&str]) -> Result<Duration, String> {
    require_unit(text, likely_units)?;
    parse_positive(text, BareNumber::Seconds)
}

/// Fails for a number without a unit. Zero is the same in every unit.
pub(crate) fn require_unit(text: &str, likely_units: &[&str]) -> Result<(), String> {
    let has_unit = parse(text, BareNumber::Invalid).is_ok();
    let is_positive = text.trim().parse().is_ok_and(|number: f64| number > 0.0);
    if has_unit || !is_positive {
        return Ok(());
    }

    let examples: Vec<String> = likely_units
        .iter()
        .map(|unit| format!("{}{unit}", text.trim()))
        .collect();
    Err(format!(
        "a duration needs a unit, such as {}",
        examples.join(" or ")
    ))
}
