//! Ends the sessions from a machine that is no longer trusted, such as that of a removed member.

use std::collections::HashMap;
use std::net::{IpAddr, Shutdown};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::status::line::LineHandle;
use crate::status::sessions::Orders;

/// The sessions from the machines of other nodes, by the numbers of their places.
#[derive(Debug, Default)]
pub(in crate::server) struct RemoteSessions(Mutex<HashMap<u64, Entry>>);

/// Keeps a session in the list until it is dropped.
pub(in crate::server) struct Listed<'a>(&'a RemoteSessions, u64);

#[derive(Debug)]
struct Entry {
    ip: IpAddr,
    orders: Arc<Orders>,
    line: LineHandle,
    is_ending: bool,
}

impl RemoteSessions {
    pub(in crate::server) fn add(
        &self,
        number: u64,
        ip: IpAddr,
        (orders, line): (Arc<Orders>, LineHandle),
    ) -> Listed<'_> {
        let entry = Entry {
            ip,
            orders,
            line,
            is_ending: false,
        };
        self.0.lock().insert(number, entry);
        Listed(self, number)
    }

    pub(super) fn end_untrusted(&self, is_trusted: impl Fn(IpAddr) -> bool) {
        for entry in self.0.lock().values_mut() {
            if entry.is_ending {
                // The session has had time to tell its client why.
                entry.line.shut_down(Shutdown::Both);
            } else if !is_trusted(entry.ip) {
                entry
                    .orders
                    .kill("its machine is no longer that of a member");
                entry.line.shut_down(Shutdown::Read);
                entry.is_ending = true;
            }
        }
    }
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}
