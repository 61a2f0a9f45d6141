//! Clients of SQL over HTTP, which send each write to another node, as a balancer does.
//!
//! A write adds one item, or an item and its negative in one transaction. The check of the set
//! finds a misreported outcome, and [`check`] a transaction that has committed in part.

use std::io;
use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use dqlite::{Config, Result, blocking};
use serde_json::{Value, json};

use super::checks::Effect;
use super::clients::ClientKind;
use super::workloads::{DATABASE, Journal, PAUSE, Shared};
use crate::http_client::{HttpClient, execute, stmt, transaction};

pub(super) const CLIENTS: usize = 2;
const ADD: &str = "INSERT INTO items VALUES (?)";
/// A frozen node answers nothing. Longer than a relay waits for a former leader.
const TIMEOUT: Duration = Duration::from_secs(4);
/// The first items of transactions begin here, above those of all other clients.
const PAIRS: i64 = 1 << 60;
const SESSION_LOST: &str = "DQLITE_SESSION_LOST";

struct Client<'a> {
    nodes: &'a [SocketAddr],
    current: usize,
    baton: Value,
}

/// A request that has failed.
struct Failure {
    code: String,
    message: String,
    effect: Effect,
}

/// Works until the run is over.
pub(super) fn run(nodes: &[SocketAddr], shared: &Shared) -> Journal {
    let mut journal = Journal::new(ClientKind::Http);
    let mut client = Client {
        nodes,
        current: 0,
        baton: Value::Null,
    };

    while !shared.is_over() {
        client.current += 1;
        let item = shared.unique();
        let pair = [PAIRS + item, -PAIRS - item];
        let adds = pair.map(|item| stmt(ADD, &[item]));

        let (items, result) = match fastrand::u8(..3) {
            0 => (vec![item], client.send(&execute(&stmt(ADD, &[item])))),
            1 => (pair.to_vec(), client.send(&transaction(&adds))),
            _ => (pair.to_vec(), client.interact(&adds)),
        };
        match result {
            Ok(()) => journal.note_items(&items, Effect::Applied, shared.now()),
            Err(failure) => {
                journal.note_items(&items, failure.effect, shared.now());
                let kind = format!("{}, {:?}", failure.code, failure.effect);
                journal.note_error(kind, &failure.message);
            }
        }
        client.close_stream();
        thread::sleep(PAUSE);
    }
    journal
}

/// Returns a violation if only one item of a transaction is stored.
pub(super) fn check(config: &Config) -> Result<Option<String>> {
    let sql = "SELECT count(*) FROM (
        SELECT 1 FROM items WHERE abs(item) >= ? GROUP BY abs(item) HAVING count(*) = 1)";
    let halves: i64 = blocking::Connection::open(config)?.query_scalar(sql, [PAIRS])?;
    Ok((halves > 0).then(|| format!("http: {halves} transactions have committed in part")))
}

impl Client<'_> {
    /// Sends each statement of a transaction alone, and goes on after a lost session, as a careless
    /// program does. The transaction is concurrent, so it rarely holds the lock during a fault.
    fn interact(&mut self, stmts: &[Value]) -> Result<(), Failure> {
        let uncommitted = |failure| Failure {
            effect: Effect::None,
            ..failure
        };
        let begun = self.send(&execute(&stmt("BEGIN CONCURRENT", &[])));
        begun.map_err(uncommitted)?;

        for stmt in stmts {
            self.current += fastrand::usize(..2);
            match self.send(&execute(stmt)) {
                Err(failure) if failure.code != SESSION_LOST => return Err(uncommitted(failure)),
                _ => {}
            }
        }

        self.send(&execute(&stmt("COMMIT", &[])))
    }

    /// An abandoned transaction could keep all other clients from the write lock for 10 s.
    fn close_stream(&mut self) {
        for _ in self.nodes {
            if self.baton.is_null() {
                return;
            }
            self.current += 1;
            let _unreachable = self.send(&json!({ "type": "close" }));
        }
        self.baton = Value::Null;
    }

    fn send(&mut self, request: &Value) -> Result<(), Failure> {
        let broken = |effect, reason: io::Error| Failure {
            code: "network".to_owned(),
            message: reason.to_string(),
            effect,
        };
        let address = self.nodes[self.current % self.nodes.len()];
        let connected = HttpClient::connect(address, DATABASE, TIMEOUT);
        let mut connection = connected.map_err(|reason| broken(Effect::None, reason))?;

        let body = json!({ "baton": self.baton, "requests": [request] }).to_string();
        let posted = connection.post(&body);
        let (status, body) = posted.map_err(|reason| broken(Effect::Unknown, reason))?;
        let body: Value = serde_json::from_slice(&body).expect("a response is JSON");
        if status != 200 {
            return Err(Failure::of(&body));
        }

        self.baton = body["baton"].clone();
        let result = &body["results"][0];
        let steps = result["response"]["result"]["step_errors"].as_array();
        let mut errors = steps.into_iter().flatten().chain([&result["error"]]);
        match errors.find(|error| !error.is_null()) {
            Some(error) => Err(Failure::of(error)),
            None => Ok(()),
        }
    }
}

impl Failure {
    fn of(error: &Value) -> Self {
        let text = |name| error[name].as_str().unwrap_or_default().to_owned();
        let effect = if text("code") == "DQLITE_OUTCOME_UNKNOWN" {
            Effect::Unknown
        } else {
            Effect::None
        };
        Self {
            code: text("code"),
            message: text("message"),
            effect,
        }
    }
}
