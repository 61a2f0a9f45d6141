//! Shared test helpers.

use std::thread;
use std::time::{Duration, Instant};

use dqlite_client::proto::Request;
use dqlite_client::{Address, Code, Config};
use dqlite_testkit::fake_server::{Act, Call};
use tokio::runtime::{Builder, Runtime};

/// The timeout for calls that are expected to time out.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(300);

/// The timeout for conditions that are expected to come true, also on a busy machine.
pub(crate) const LONG: Duration = Duration::from_secs(20);

/// The timeout of all other calls. A call that waits for it hangs, and the runner fails its test.
const NEVER: Duration = Duration::from_hours(1);

/// Waits until another thread or task has fulfilled a condition.
pub(crate) fn until(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + LONG;
    while !condition() {
        assert!(Instant::now() < deadline, "{what} did not happen");
        thread::sleep(Duration::from_millis(1));
    }
}

pub(crate) fn runtime() -> Runtime {
    Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
}

pub(crate) fn config(hosts: &[&str]) -> Config {
    let hosts = hosts
        .iter()
        .map(|host| Address::parse(host).expect("an address"));
    Config::new(hosts)
        .with_timeout(NEVER)
        .with_connect_timeout(NEVER)
}

/// Replies to the handshake like libdqlite in version 1.18.2 or later.
pub(crate) fn modern(call: &Call<'_>) -> Act {
    match call.request {
        Request::Prepare { sql: "" } | Request::QuerySql { sql: "", .. } => {
            Act::failure(Code::ERROR, "unrecognized schema version")
        }
        _ => call.usual(),
    }
}

/// The reply to a BEGIN while a transaction is open.
pub(crate) fn still_open() -> Act {
    Act::failure(
        Code::ERROR,
        "cannot start a transaction within a transaction",
    )
}
