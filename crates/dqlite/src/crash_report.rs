//! The report of a crashed node process: how it ended, and which statements it was executing.

use std::fmt;

use dqlite_client::proto::in_flight_record::{InFlightRecord, InFlightRequest};
use serde_json::{Value, json};

/// The largest number of statements in one log line.
const MAX_LISTED: usize = 8;

/// The report of a node process that ended unexpectedly.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CrashReport {
    /// How it ended: a signal or an exit status.
    pub ending: String,
    /// Why it was ended, if the supervisor or the watchdog did so.
    pub evidence: Option<String>,
    /// The statements that it was executing, oldest first.
    pub suspects: InFlightRecord,
    /// The last lines of its log.
    pub log: Vec<String>,
}

impl CrashReport {
    /// Returns the report as a JSON object of type `crash_report`.
    pub fn to_json(&self) -> Value {
        let suspects = self.suspects.listed.iter().map(|suspect| {
            json!({
                "kind": suspect.kind.to_string(),
                "text": suspect.text,
                "bytes": suspect.bytes,
                "hash": format!("{:016x}", suspect.hash),
            })
        });
        json!({
            "type": "crash_report",
            "ending": self.ending,
            "evidence": self.evidence,
            "suspects": suspects.collect::<Vec<_>>(),
            "unlisted": self.suspects.unlisted,
            "log": self.log,
        })
    }
}

impl fmt::Display for CrashReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.ending)?;
        if let Some(evidence) = &self.evidence {
            write!(f, " ({evidence})")?;
        }
        f.write_str(&in_flight(&self.suspects))
    }
}

/// Returns the first statements for the end of a sentence, or an empty text if there are none.
pub(crate) fn in_flight(suspects: &InFlightRecord) -> String {
    let InFlightRecord { listed, unlisted } = suspects;
    let mut texts: Vec<String> = listed
        .iter()
        .take(MAX_LISTED)
        .map(InFlightRequest::to_string)
        .collect();
    let more = (listed.len().saturating_sub(MAX_LISTED) as u64).saturating_add(*unlisted);
    if more > 0 {
        texts.push(format!("{more} more"));
    }
    if texts.is_empty() {
        return String::new();
    }
    format!("; in flight: {}", texts.join(" | "))
}

#[cfg(test)]
mod tests {
    use dqlite_client::proto::RequestKind;

    use super::*;

    #[test]
    fn report_lists_first_statements_and_counts_others() {
        let suspect = |number: usize| InFlightRequest {
            kind: RequestKind::QUERY_SQL,
            text: format!("SELECT {number}"),
            bytes: 8,
            hash: 1,
        };
        let report = CrashReport {
            ending: "killed by SIGSEGV".into(),
            evidence: Some("mute".into()),
            suspects: InFlightRecord {
                listed: (0..10).map(suspect).collect(),
                unlisted: 3,
            },
            log: vec!["last words".into()],
        };
        let text = report.to_string();
        let begin = "killed by SIGSEGV (mute); in flight: QUERY_SQL SELECT 0 | QUERY_SQL SELECT 1";
        assert!(text.starts_with(begin), "{text}");
        assert!(text.ends_with("QUERY_SQL SELECT 7 | 5 more"), "{text}");
        let json = report.to_json();
        assert_eq!(json["suspects"][9]["text"], "SELECT 9");
        assert_eq!(json["unlisted"], 3);
        assert_eq!(CrashReport::default().to_string(), "");
    }
}
