//! Tells the nodes of a finished backup, so that their metrics show its time.

use std::thread;
use std::time::{Duration, Instant};

use dqlite_client::admin::blocking::{Admin, NodeConnection};
use dqlite_client::{Address, Config, Result};
use dqlite_proto::{NodeInfo, Request};

/// The backup is complete, and does not wait long for a node that is down.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Tells all members at once. Fails if none of them can be reached.
pub(crate) fn report(config: &Config, databases: &[&str]) -> Result<()> {
    let members = Admin::new(config).cluster()?;
    let deadline = Instant::now() + REPORT_TIMEOUT;
    let tell = |member: &NodeInfo| {
        let address = Address::advertised(&member.address)?;
        let mut node = NodeConnection::open(config, &address, deadline)?;
        databases.iter().try_for_each(|name| {
            let deadline = Instant::now() + REPORT_TIMEOUT;
            node.request(&Request::BackedUp { name }, deadline)
                .map(drop)
        })
    };
    thread::scope(|scope| {
        let threads: Vec<_> = members
            .iter()
            .map(|member| scope.spawn(|| tell(member)))
            .collect();
        let results = threads.into_iter().filter_map(|thread| thread.join().ok());
        results.reduce(Result::or).unwrap_or(Ok(()))
    })
}
