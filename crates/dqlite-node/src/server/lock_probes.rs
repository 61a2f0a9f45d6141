//! Frees a write lock soon if its client's machine has vanished.
//!
//! A machine without power or network closes no connection. With the usual keep-alive, its session
//! would keep the lock for longer than other writers wait. So the sessions that keep writers
//! waiting get a shorter keep-alive. The client's kernel answers those probes, so a program that is
//! slow or stopped keeps its lock.
//!
//! The sessions that wait for the lock are probed, too. Otherwise each one of a lost machine would
//! get the lock in turn, and keep it for another timeout.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use socket2::Socket;
use tokio::time::sleep;

use super::listener::{Probing, TcpOptions};
use crate::status::line::LineHandle;
use crate::status::node_state::NodeState;
use crate::status::sessions::LockUser;
use crate::time::until_next;

/// Also the time for which a session must have been silent. Most transactions end before.
const INTERVAL: Duration = Duration::from_millis(500);

/// Runs for as long as the node does.
pub(super) async fn run(state: &NodeState, options: &TcpOptions) {
    // A socket stays open while it is in here, so the map has only weak references.
    let mut probed = BTreeMap::new();
    loop {
        sleep(until_next(INTERVAL)).await;

        let mut former = std::mem::take(&mut probed);
        for user in state.sessions.lock_users(INTERVAL) {
            let LineHandle::Socket(socket) = &user.line else {
                continue;
            };
            let probing = probing_for(&user);
            if former.remove(&user.id).map(|(_, before)| before) != Some(probing) {
                set(options, socket, probing);
            }
            probed.insert(user.id, (Arc::downgrade(socket), probing));
        }

        for (socket, _) in former.into_values() {
            if let Some(socket) = socket.upgrade() {
                set(options, &socket, Probing::Usual);
            }
        }
    }
}

fn probing_for(user: &LockUser) -> Probing {
    // Linux applies the short timeout also to a living client that does not read its result.
    if user.is_contended && !user.line.has_unsent_bytes() {
        return Probing::Urgent;
    }
    // The timeout counts from the last answer. That must be a recent one when a writer comes.
    Probing::Frequent
}

fn set(options: &TcpOptions, socket: &Socket, probing: Probing) {
    // A Unix socket has no keep-alive, and needs none.
    let _ = options.set_probing(socket, probing);
}
