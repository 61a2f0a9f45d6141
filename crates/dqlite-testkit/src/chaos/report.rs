//! The result of a run.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::clients::ClientKind;
use super::deferred::{Mode, Summary};
use super::faults::{Fault, PastFault};
use super::unknown_outcomes::Verdict;
use super::workloads::Journal;

/// The limit for the time without a write while a majority runs.
const MAX_OUTAGE: Duration = Duration::from_secs(20);

/// What happened in a run.
#[derive(Debug, Default)]
pub struct Report {
    /// The number of faults and the longest time without a write, for each kind of client.
    pub outages: BTreeMap<Fault, (usize, BTreeMap<ClientKind, Duration>)>,
    /// The number of calls.
    pub calls: usize,
    /// The number of failed calls and the text of one, by kind of client and of error.
    pub errors: BTreeMap<(ClientKind, String), (usize, String)>,
    /// How the transactions ended that read first.
    pub deferred: Vec<(Mode, Summary)>,
    /// How the random concurrent transactions ended.
    pub concurrent: super::concurrent::Summary,
    /// The writes whose outcome has stayed unknown.
    pub unknown: Verdict,
    /// What a correct database does not do.
    pub violations: Vec<String>,
}

impl Report {
    /// Evaluates a run.
    pub fn new(
        faults: &[PastFault],
        journals: &[Journal],
        deferred: Vec<(Mode, Summary)>,
        mut violations: Vec<String>,
    ) -> Self {
        let mut outages: BTreeMap<_, (usize, BTreeMap<_, Duration>)> = BTreeMap::new();
        for fault in faults {
            let (count, longest) = outages.entry(fault.fault).or_default();
            *count += 1;
            for journal in journals {
                let outage = outage(&journal.acknowledged, fault.from, fault.until);
                let longest = longest.entry(journal.client).or_default();
                *longest = outage.max(*longest);
                if outage > MAX_OUTAGE {
                    violations.push(format!(
                        "{}: a {} client wrote nothing for {:.1} s",
                        fault.fault,
                        journal.client,
                        outage.as_secs_f64()
                    ));
                }
            }
        }
        let mut errors: BTreeMap<_, (usize, String)> = BTreeMap::new();
        for journal in journals {
            for (kind, (count, text)) in &journal.errors {
                let first = || (0, text.clone());
                let entry = errors.entry((journal.client, kind.clone()));
                entry.or_insert_with(first).0 += count;
            }
        }
        Self {
            outages,
            calls: journals.iter().map(|journal| journal.calls).sum(),
            errors,
            deferred,
            concurrent: super::concurrent::Summary::default(),
            unknown: Verdict::default(),
            violations,
        }
    }
}

/// The longest time between two of these writes that touches the span.
pub fn outage(writes: &[Duration], from: Duration, until: Duration) -> Duration {
    let first = writes.partition_point(|write| *write < from);
    let last = writes.partition_point(|write| *write <= until);
    let mut longest = Duration::ZERO;
    let mut before = first.checked_sub(1).map_or(from, |index| writes[index]);
    for write in writes[first..].iter().take(last - first + 1) {
        longest = longest.max(write.saturating_sub(before));
        before = *write;
    }
    longest.max(until.saturating_sub(before))
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds: Vec<ClientKind> = self
            .outages
            .values()
            .next()
            .map_or_default(|(_, longest)| longest.keys().copied().collect());
        writeln!(
            f,
            "longest time in which one client wrote nothing, in seconds:"
        )?;
        write!(f, "  {:18}{:>5}", "fault", "times")?;
        for kind in &kinds {
            write!(f, "{kind:>12}")?;
        }
        writeln!(f)?;
        for (fault, (count, longest)) in &self.outages {
            write!(f, "  {fault:18}{count:5}")?;
            for kind in &kinds {
                let longest = longest.get(kind).copied().unwrap_or_default();
                write!(f, "{:12.2}", longest.as_secs_f64())?;
            }
            writeln!(f)?;
        }
        writeln!(f, "{} calls, of which failed:", self.calls)?;
        for ((client, kind), (count, text)) in &self.errors {
            let text = text.lines().next().unwrap_or_default();
            writeln!(f, "  {client:12}{count:5}  {kind}, such as: {text}")?;
        }
        write!(f, "{}", self.unknown)?;
        for (mode, summary) in &self.deferred {
            write!(f, "{mode:?}: {summary}")?;
        }
        write!(f, "{}", self.concurrent)?;
        for violation in &self.violations {
            writeln!(f, "VIOLATION: {violation}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outage_ms(writes: &[u64], from: u64, until: u64) -> u128 {
        let writes: Vec<_> = writes.iter().copied().map(Duration::from_millis).collect();
        let span = (Duration::from_millis(from), Duration::from_millis(until));
        outage(&writes, span.0, span.1).as_millis()
    }

    #[test]
    fn outage_is_the_longest_gap_that_touches_the_span() {
        assert_eq!(outage_ms(&[1, 2, 90, 95, 97], 50, 92), 88);
        assert_eq!(outage_ms(&[1, 2, 60, 95, 97], 50, 92), 58);
        assert_eq!(outage_ms(&[1, 40, 55, 60, 95, 400], 50, 92), 35);
        assert_eq!(outage_ms(&[1, 2], 50, 92), 90);
        assert_eq!(outage_ms(&[], 50, 92), 42);
    }
}
