//! Counts the restarts after raft has stopped, because more of them do not help. PURE.

use std::time::Duration;

/// After this many restarts within [`HISTORY_MS`] of one boot, another one does not help.
const MAX_RESTARTS: usize = 3;
const HISTORY_MS: u64 = 3_600_000;

/// The time since boot. The wall clock may be changed at any moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Uptime {
    /// Identifies the boot.
    pub(super) boot: String,
    pub(super) millis: u64,
}

impl Uptime {
    /// Parses `/proc/sys/kernel/random/boot_id` and `/proc/uptime`.
    pub(super) fn parse(boot: &str, uptime: &str) -> Option<Self> {
        let seconds = uptime.split_ascii_whitespace().next()?;
        let seconds: Duration = Duration::try_from_secs_f64(seconds.parse().ok()?).ok()?;
        Some(Self {
            boot: boot.trim().to_owned(),
            millis: u64::try_from(seconds.as_millis()).ok()?,
        })
    }
}

/// Adds `now` to the history of restarts. Returns `None` if there were too many recently. Restarts
/// before the last boot do not count.
pub(super) fn noted(history: &str, now: &Uptime) -> Option<String> {
    let recent = |line: &&str| {
        let at = line.split_once(' ').filter(|(boot, _)| *boot == now.boot);
        let at = at.and_then(|(_, at)| at.parse::<u64>().ok());
        at.is_some_and(|at| now.millis.abs_diff(at) < HISTORY_MS)
    };
    let mut lines: Vec<&str> = history.lines().filter(recent).collect();
    let own = format!("{} {}", now.boot, now.millis);
    let may = lines.len() < MAX_RESTARTS;
    lines.push(&own);
    may.then(|| lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarts_are_limited_per_hour() {
        let at = |boot: &str, seconds: u64| Uptime::parse(boot, &format!("{seconds}.00 7.0\n"));
        let mut history = String::new();
        for seconds in [10, 11, 3000] {
            history = noted(&history, &at("a\n", seconds).unwrap()).unwrap();
        }
        assert_eq!(history, "a 10000\na 11000\na 3000000");
        assert_eq!(noted(&history, &at("a", 3609).unwrap()), None);
        let later = noted(&history, &at("a", 3610).unwrap());
        assert_eq!(later.unwrap(), "a 11000\na 3000000\na 3610000");
        // After a reboot the history starts again, and invalid lines are ignored.
        assert_eq!(
            noted(&history, &at("b", 3000).unwrap()).unwrap(),
            "b 3000000"
        );
        assert_eq!(
            noted("x\n1\na x\n", &at("a", 1).unwrap()).unwrap(),
            "a 1000"
        );
        assert_eq!(Uptime::parse("a", ""), None);
        assert_eq!(Uptime::parse("a", "-1 2"), None);
    }
}
