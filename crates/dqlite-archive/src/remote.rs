//! The leader of a cluster, over the network.

use std::time::{Duration, Instant};

use dqlite_client::admin::blocking::{Admin, NodeConnection};
use dqlite_client::{Address, Config};
use dqlite_proto::{Code, Request, Response};

use crate::capture::{Capture, Source};
use crate::error::{Error, Result};
use crate::time::Time;

/// After this time a frozen leader is given up.
const CAPTURE_TIMEOUT: Duration = Duration::from_secs(2);
/// The first capture of a connection lists all pages. A slow disk may need longer for their tables,
/// so each capture that reaches this timeout doubles it.
const FIRST_CAPTURE_TIMEOUT: Duration = Duration::from_mins(1);
const MAX_FIRST_CAPTURE_TIMEOUT: Duration = Duration::from_mins(16);
const PAGES_TIMEOUT: Duration = Duration::from_secs(15);
/// A capture has 12 bytes for each page.
const MAX_REPLY_BYTES: usize = 1 << 30;

/// A [`Source`] that follows the leadership.
#[derive(Debug)]
pub struct Remote {
    config: Config,
    /// The name of the archive.
    place: String,
    leader: Option<(String, NodeConnection)>,
    first_capture_timeout: Duration,
}

impl Remote {
    /// Sends nothing before the first capture.
    pub fn new(mut config: Config) -> Self {
        config.limits.reply_bytes_max = MAX_REPLY_BYTES;
        Self {
            config,
            place: String::new(),
            leader: None,
            first_capture_timeout: FIRST_CAPTURE_TIMEOUT,
        }
    }

    fn open_leader(&self) -> dqlite_client::Result<(String, NodeConnection)> {
        let address = Admin::new(&self.config).leader()?.address;
        let deadline = Instant::now() + self.config.connect_timeout;
        let node = NodeConnection::open(&self.config, &Address::advertised(&address)?, deadline)?;
        Ok((address, node))
    }

    fn connect(&self) -> dqlite_client::Result<(String, NodeConnection)> {
        let (address, mut node) = self.open_leader()?;
        let deadline = Instant::now() + self.config.connect_timeout;

        // An upstream leader lacks this request, and the capture reports that.
        let place = &self.place;
        node.request(&Request::Archive { place }, deadline)?;
        Ok((address, node))
    }

    fn ask<T>(
        &mut self,
        request: &Request<'_>,
        timeout: Duration,
        read: fn(&Response) -> Option<T>,
    ) -> Result<T> {
        let leader = self.leader.take().map_or_else(|| self.connect(), Ok);
        let (address, mut node) = leader.map_err(|it| failed(&it))?;
        let reply = node.request(request, Instant::now() + timeout);

        // The connection holds the capture, whose other databases are still needed.
        if let Err(error) = &reply
            && error.code() == Some(Code::CORRUPT)
        {
            self.leader = Some((address, node));
            return Err(Error::Unreadable(error.to_string()));
        }

        let wrong = |why| Error::Cluster(format!("the leader {address} {why}"));
        let reply = reply
            .map_err(|it| failed(&it))?
            .ok_or_else(|| wrong("cannot be archived: it is an upstream node"))?;
        let value = read(&reply).ok_or_else(|| wrong("has sent an unexpected reply"))?;
        self.leader = Some((address, node));
        Ok(value)
    }
}

impl Source for Remote {
    fn check_rights(&mut self) -> Result<()> {
        let Ok((_, mut node)) = self.open_leader() else {
            return Ok(());
        };

        // This request needs the rights of a capture, but pins nothing and names no archive.
        let (name, numbers) = ("", "");
        let deadline = Instant::now() + self.config.connect_timeout;
        match node.request(&Request::Pages { name, numbers }, deadline) {
            Err(error) if error.code() == Some(Code::AUTH) => Err(failed(&error)),
            _ => Ok(()),
        }
    }

    fn set_archive(&mut self, name: &str) {
        name.clone_into(&mut self.place);
        self.leader = None;
    }

    fn announce(&mut self) {
        // The archiver reports the failure of its place, and calls this again.
        let _ = self.connect();
    }

    fn capture(&mut self, archived: Time) -> Result<Capture> {
        let timeout = match self.leader {
            Some(_) => CAPTURE_TIMEOUT,
            None => self.first_capture_timeout,
        };
        let (archived_ms, begun) = (archived.0, Instant::now());
        let request = Request::Capture { archived_ms };
        let capture = self.ask(&request, timeout, Capture::from_reply);
        if capture.is_err() && begun.elapsed() >= self.first_capture_timeout {
            self.first_capture_timeout =
                MAX_FIRST_CAPTURE_TIMEOUT.min(self.first_capture_timeout * 2);
        }
        capture
    }

    fn pages(&mut self, name: &str, numbers: &[u32]) -> Result<Vec<u8>> {
        let numbers: Vec<String> = numbers.iter().map(u32::to_string).collect();
        let numbers = &numbers.join(",");
        self.ask(
            &Request::Pages { name, numbers },
            PAGES_TIMEOUT,
            Capture::pages_from_reply,
        )
    }

    fn reset(&mut self) {
        self.leader = None;
    }
}

fn failed(error: &dqlite_client::Error) -> Error {
    if error.code() == Some(Code::AUTH) {
        return Error::Settings(format!("{error}; an archiver needs administration rights"));
    }
    Error::Cluster(error.to_string())
}
