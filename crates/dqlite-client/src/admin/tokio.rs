//! Async cluster administration.

#[expect(clippy::duplicate_mod, reason = "each mode compiles it")]
#[path = "api/mod.rs"]
mod api;

use std::io;
use std::time::Instant;

use dqlite_proto::Response;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::{Piece, SingleRequest};
use crate::address::Address;
use crate::config::Config;
use crate::error::Result;
use crate::leader;
use crate::mode::tokio::{self as mode, Link};

pub use api::{Admin, NodeConnection, probe};

impl Admin {
    /// Writes the files of a database to the writers that `open` creates for each name and size.
    /// Returns the number of bytes. Data is passed on as it arrives and not collected in memory.
    /// The configured `timeout` limits each wait, not the whole transfer.
    pub async fn dump_to<W: AsyncWrite + Unpin>(
        &mut self,
        database: &str,
        mut open: impl FnMut(&str, u64) -> io::Result<W>,
    ) -> Result<u64> {
        let mut dump = self.start_dump(database).await?;
        let (mut writer, mut total) = (None, 0);

        loop {
            let written = match self.next_piece(&mut dump).await? {
                Piece::File { name, size } => {
                    let finished = finish(&mut writer).await;
                    finished.and_then(|()| open(&name, size).map(|w| writer = Some(w)))
                }
                Piece::Bytes(bytes) => {
                    total += bytes.len() as u64;
                    match &mut writer {
                        Some(writer) => writer.write_all(&bytes).await,
                        None => Ok(()),
                    }
                }
                Piece::End => {
                    finish(&mut writer).await.map_err(super::unwritten)?;
                    return Ok(total);
                }
            };
            written.map_err(super::unwritten)?;
        }
    }
}

async fn finish<W: AsyncWrite + Unpin>(writer: &mut Option<W>) -> io::Result<()> {
    match writer.take() {
        Some(mut writer) => writer.flush().await,
        None => Ok(()),
    }
}

/// The calls that wait for the network. Dropping a future cancels its call.
struct Io;

impl Io {
    const fn new() -> Self {
        Self
    }

    async fn search(&self, config: &Config, deadline: Instant) -> Result<Link> {
        leader::tokio::search(config, deadline).await
    }

    async fn connect(&self, config: &Config, node: &Address, deadline: Instant) -> Result<Link> {
        leader::tokio::connect(config, node, deadline).await
    }

    async fn ready(&self, link: &mut Link, deadline: Instant) -> Result<()> {
        link.ready(deadline).await
    }

    async fn run(
        &self,
        link: &mut Link,
        request: &mut SingleRequest,
        deadline: Instant,
    ) -> Result<Response> {
        link.run(request, deadline).await
    }

    async fn more(&self, link: &mut Link, deadline: Instant) -> Result<()> {
        link.more(deadline).await
    }
}
