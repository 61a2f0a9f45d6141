//! Reads the times after which data is deleted. PURE.
//!
//! `archive_keep = 90` looks like 90 days, and would keep 90 seconds. So a program must give a
//! short time its unit. The node gets plain seconds, and takes any that are in range: a shared
//! node may have inherited them from a program of version 0.4.0, and must still be upgraded.

use dqlite_client::internal::duration::{self, BareNumber};
use serde_json::Value;

use super::{Complaint, ValueType, all};
use crate::Options;

/// Nobody means this many hours or days.
const MIN_BARE_SECONDS: f64 = 86_400.0;

/// Turns the retention times of a program into seconds. Removes those that it complains about.
pub fn apply_units(options: &mut Options) -> Vec<Complaint> {
    let mut complaints = Vec::new();
    for option in all().filter(|it| matches!(it.value_type, ValueType::Retention(..))) {
        let Some(given) = options.remove(option.name) else {
            continue;
        };
        match in_seconds(&given) {
            Ok(seconds) => drop(options.insert(option.name.to_owned(), seconds)),
            Err(reason) => complaints.push(Complaint::new(option.name, &given, reason)),
        }
    }
    complaints
}

fn in_seconds(given: &Value) -> Result<Value, String> {
    if let Some(text) = given.as_str() {
        let time = duration::parse(text, BareNumber::Invalid)?;
        return Ok(time.as_secs_f64().into());
    }

    match given.as_f64() {
        Some(number) if number > 0.0 && number < MIN_BARE_SECONDS => Err(format!(
            "needs a unit below a day, such as \"{number}d\" for days or \"{number}s\" for seconds"
        )),
        _ => Ok(given.clone()),
    }
}
