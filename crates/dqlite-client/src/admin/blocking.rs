//! Blocking cluster administration.
#![expect(clippy::unused_async, reason = "`api` awaits these functions")]

#[path = "api/mod.rs"]
mod api;

use std::io::{self, Write};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use dqlite_proto::Response;

use super::{Piece, SingleRequest};
use crate::address::Address;
use crate::config::Config;
use crate::error::Result;
use crate::leader;
use crate::mode::blocking::{self as mode, Link, complete};
use crate::transport::nonblocking::{self, never};

pub use api::{Admin, NodeConnection, probe};

impl Admin {
    /// Calls `interrupt` during each wait, at least every 100 ms. If it returns true, the call ends
    /// with an error of kind Usage.
    #[must_use]
    pub fn with_interrupt(mut self, interrupt: Box<dyn FnMut() -> bool + Send>) -> Self {
        self.io = Io(Mutex::new(interrupt));
        self
    }

    /// Writes the files of a database to the writers that `open` creates for each name and size.
    /// Returns the number of bytes. Data is passed on as it arrives and not collected in memory.
    /// The configured `timeout` limits each wait, not the whole transfer.
    pub fn dump_to<W: Write>(
        &mut self,
        database: &str,
        mut open: impl FnMut(&str, u64) -> io::Result<W>,
    ) -> Result<u64> {
        let mut dump = complete(self.start_dump(database))?;
        let (mut writer, mut total) = (None, 0);

        loop {
            let written = match complete(self.next_piece(&mut dump))? {
                Piece::File { name, size } => {
                    finish(&mut writer).and_then(|()| open(&name, size).map(|w| writer = Some(w)))
                }
                Piece::Bytes(bytes) => {
                    total += bytes.len() as u64;
                    writer.iter_mut().try_for_each(|w| w.write_all(&bytes))
                }
                Piece::End => {
                    finish(&mut writer).map_err(super::unwritten)?;
                    return Ok(total);
                }
            };
            written.map_err(super::unwritten)?;
        }
    }
}

fn finish<W: Write>(writer: &mut Option<W>) -> io::Result<()> {
    writer.take().map_or(Ok(()), |mut writer| writer.flush())
}

/// The calls that wait for the network, with the function that can interrupt them.
struct Io(Mutex<Box<dyn FnMut() -> bool + Send>>);

impl Io {
    fn new() -> Self {
        Self(Mutex::new(Box::new(never)))
    }

    fn interrupt(&self) -> impl FnMut() -> bool {
        || self.0.lock().unwrap_or_else(PoisonError::into_inner)()
    }

    async fn search(&self, config: &Config, deadline: Instant) -> Result<Link> {
        leader::blocking::search(config, deadline, &mut self.interrupt())
    }

    async fn connect(&self, config: &Config, node: &Address, deadline: Instant) -> Result<Link> {
        leader::blocking::connect(config, node, deadline, &mut self.interrupt())
    }

    async fn ready(&self, link: &mut Link, deadline: Instant) -> Result<()> {
        nonblocking::ready(link, deadline, &mut self.interrupt())
    }

    async fn run(
        &self,
        link: &mut Link,
        request: &mut SingleRequest,
        deadline: Instant,
    ) -> Result<Response> {
        nonblocking::run(link, request, deadline, &mut self.interrupt())
    }

    async fn more(&self, link: &mut Link, deadline: Instant) -> Result<()> {
        nonblocking::more(link, deadline, &mut self.interrupt())
    }
}
