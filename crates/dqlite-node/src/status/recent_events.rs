//! The last events of the node, for the console page.

use std::collections::VecDeque;

use dqlite_control::FromNode;
use serde_json::{Value, json};

use crate::time::unix_ms;

const MAX_EVENTS: usize = 200;

/// The last events, numbered from 1.
#[derive(Debug, Default)]
pub(crate) struct RecentEvents {
    events: VecDeque<Value>,
    last: u64,
}

impl RecentEvents {
    /// Keeps an event. Replies, regular signs of life and the progress of a copy are no news.
    pub(crate) fn record(&mut self, event: &FromNode) {
        match event {
            FromNode::Reply { .. } | FromNode::Beat { .. } => return,
            FromNode::State { from, to, .. } if from == to => return,
            _ => {}
        }
        self.last += 1;
        if self.events.len() == MAX_EVENTS {
            self.events.pop_front();
        }
        self.events
            .push_back(json!({ "n": self.last, "at_ms": unix_ms(), "event": event }));
    }

    /// The events after number `after`, and the number of the last one.
    pub(crate) fn after(&self, after: u64) -> Value {
        let kept = self.events.iter();
        let new: Vec<&Value> = kept
            .filter(|event| event["n"].as_u64() > Some(after))
            .collect();
        json!({ "events": new, "last": self.last })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_events_are_kept() {
        let mut history = RecentEvents::default();
        for ms in 0..250 {
            history.record(&FromNode::Ready { ms });
            history.record(&FromNode::reply(1, Ok(Value::Null)));
        }
        let all = history.after(0);
        assert_eq!(all["events"].as_array().map(Vec::len), Some(MAX_EVENTS));
        assert_eq!(all["events"][0]["event"]["ms"], 50);
        assert_eq!(all["last"], 250);
        let new = history.after(249);
        assert_eq!(new["events"].as_array().map(Vec::len), Some(1));
        assert_eq!(new["events"][0]["event"]["type"], "ready");
    }
}
