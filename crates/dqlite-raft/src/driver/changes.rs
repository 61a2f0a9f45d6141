//! Requests to raft that end later, and the changes of members that use them.

use std::ffi::c_int;
use std::sync::Arc;

use dqlite_raft_sys as sys;

use super::{Call, Driver};
use crate::error::Error;
use crate::interface::{Change, Done};
use crate::libdqlite::memory::{self, Guarded};
use crate::status::{Peer, Role, State};

/// A request that raft has accepted. Its `data` owns this.
struct Pending {
    request: Guarded<sys::raft_request>,
    driver: *const Driver,
    done: Finish,
}

type Finish = Box<dyn FnOnce(&Driver, Result<(), Error>)>;

impl Driver {
    /// Starts a request with `submit`, which returns raft's code. `done` gets the result, at once
    /// or from a callback of raft; it must not call raft.
    pub(super) fn request(
        &self,
        submit: impl FnOnce(*mut sys::raft_request, sys::raft_request_cb) -> c_int,
        done: impl FnOnce(&Self, Result<(), Error>) + 'static,
    ) {
        let request = Guarded::new();
        let raw: *mut sys::raft_request = request.as_ptr();
        let pending = Box::new(Pending {
            request,
            driver: self,
            done: Box::new(done),
        });
        // SAFETY: a new request. Raft calls `finished` once if it accepts it, and otherwise never.
        unsafe {
            (*raw).data = Box::into_raw(pending).cast();
            match submit(raw, finished) {
                0 => {}
                code => finished(raw, code),
            }
        }
    }

    pub(super) fn change(&self, change: Change, done: Done<Result<(), Error>>) {
        match (self.state(), &change) {
            (State::Unavailable, _) => done(Err(Error::NotLeader)),
            (_, Change::Add(Peer { id: 0, .. })) => {
                done(Err(Error::Other("server ID is not valid".to_owned())));
            }
            // A leader must commit an entry of its term before it changes the members. Otherwise
            // its change and an uncommitted one of a former leader can have separate majorities.
            (State::Elected, Change::Add(_) | Change::Assign(..) | Change::Remove(_)) => {
                let shared = Arc::clone(&self.shared);
                self.queue_barrier(Box::new(move |result| match result {
                    Ok(()) => shared.post(Call::Change(change, done)),
                    Err(_) => done(Err(Error::NotLeader)),
                }));
            }
            _ => self.submit_change(&change, done),
        }
    }

    fn submit_change(&self, change: &Change, done: Done<Result<(), Error>>) {
        let raft = self.raft();
        // Whoever gets the result must find the new members in the view.
        let report = |driver: &Self, result| {
            driver.defer(move |driver| {
                driver.publish_view();
                done(result);
            });
        };
        // SAFETY: a running raft, outside of its callbacks, and a request with room for each kind.
        // Raft copies the address.
        unsafe {
            match *change {
                Change::Add(ref peer) => match memory::c_string(peer.address.as_str()) {
                    Ok(address) => self.request(
                        |request, cb| sys::raft_add(raft, request, peer.id, address.as_ptr(), cb),
                        report,
                    ),
                    Err(error) => report(self, Err(error)),
                },
                Change::Assign(id, Role::Voter) => self.promote(id, report),
                Change::Assign(id, role) => {
                    let role = role as c_int;
                    self.request(
                        |request, cb| sys::raft_assign(raft, request, id, role, cb),
                        report,
                    );
                }
                Change::Remove(id) => {
                    self.request(
                        |request, cb| sys::raft_remove(raft, request, id, cb),
                        report,
                    );
                }
                Change::Transfer(id) => self.transfer(id, report),
            }
        }
    }

    fn transfer(&self, id: u64, report: impl FnOnce(&Self, Result<(), Error>) + 'static) {
        unsafe extern "C" fn transferred(request: *mut sys::raft_request) {
            // SAFETY: raft calls this once for a request that it has accepted.
            unsafe { finished(request, 0) };
        }
        if self.leadership.is_transferring.replace(true) {
            return report(self, Err(Error::NotLeader));
        }
        // The successor does not wait for the end of the lease.
        self.publish_status();
        self.request(
            // SAFETY: a running raft, outside of its callbacks, and a request with enough room.
            |request, _| unsafe { sys::raft_transfer(self.raft(), request, id, transferred) },
            |driver, result| {
                driver.leadership.is_transferring.set(false);
                let leads = driver.read(|raft| raft.state) == sys::RAFT_LEADER;
                if leads && result.is_ok() {
                    driver.suspend_lease();
                }
                report(
                    driver,
                    result.and(if leads {
                        Err(Error::NotTransferred)
                    } else {
                        Ok(())
                    }),
                );
            },
        );
    }
}

unsafe extern "C" fn finished(request: *mut sys::raft_request, code: c_int) {
    // SAFETY: `request` has stored the box, and raft does not use the request after this call. The
    // driver outlives all requests, because closing raft ends them.
    let (pending, driver) = unsafe {
        let pending = Box::from_raw((*request).data.cast::<Pending>());
        let driver = &*pending.driver;
        (pending, driver)
    };
    assert!(
        pending.request.is_intact(),
        "raft's requests are larger than declared"
    );
    (pending.done)(driver, memory::result(code));
}
