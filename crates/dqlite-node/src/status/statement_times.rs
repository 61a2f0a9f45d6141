//! Counts how long statements take.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::{Value, json};

/// The upper bounds of the buckets, in seconds. Longer statements are in one more bucket.
const BOUNDS: [f64; 16] = [
    0.0001, 0.000_25, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];

/// Two histograms: of statements without rows, and of queries.
#[derive(Debug, Default)]
pub(crate) struct StatementTimes {
    exec: Histogram,
    query: Histogram,
}

#[derive(Debug, Default)]
struct Histogram {
    buckets: [AtomicU64; BOUNDS.len() + 1],
    microseconds: AtomicU64,
}

impl StatementTimes {
    /// Counts a statement.
    pub(crate) fn record(&self, is_query: bool, took: Duration) {
        let histogram = if is_query { &self.query } else { &self.exec };
        let seconds = took.as_secs_f64();
        let index = BOUNDS.partition_point(|bound| *bound < seconds);
        histogram.buckets[index].fetch_add(1, Ordering::Relaxed);
        let microseconds = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        histogram
            .microseconds
            .fetch_add(microseconds, Ordering::Relaxed);
    }

    /// Both histograms. Each bucket contains the smaller ones, as in Prometheus.
    pub(crate) fn to_json(&self) -> Value {
        json!({ "exec": self.exec.to_json(), "query": self.query.to_json() })
    }
}

impl Histogram {
    fn to_json(&self) -> Value {
        let mut count = 0;
        let mut counts = Vec::new();
        for bucket in &self.buckets {
            count += bucket.load(Ordering::Relaxed);
            counts.push(count);
        }
        let buckets: Vec<Value> = BOUNDS
            .iter()
            .zip(&counts)
            .map(|(bound, count)| json!([bound, count]))
            .collect();
        let microseconds = Duration::from_micros(self.microseconds.load(Ordering::Relaxed));
        json!({ "count": count, "sum_s": microseconds.as_secs_f64(), "buckets": buckets })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_are_counted_in_buckets() {
        let times = StatementTimes::default();
        for micros in [0, 100, 101, 20_000_000] {
            times.record(true, Duration::from_micros(micros));
        }
        let all = times.to_json();
        assert_eq!(all["exec"]["count"], 0);
        assert_eq!(all["query"]["count"], 4);
        assert_eq!(all["query"]["buckets"][0], json!([0.0001, 2]));
        assert_eq!(all["query"]["buckets"][1], json!([0.000_25, 3]));
        assert_eq!(all["query"]["buckets"][15], json!([10.0, 3]));
        assert_eq!(all["query"]["sum_s"], 20.000_201);
    }
}
