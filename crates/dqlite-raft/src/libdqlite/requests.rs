//! Requests to raft that end later: proposals, barriers and changes of the members or the leader.

use std::ffi::c_int;

use dqlite_raft_sys as sys;

use super::memory::{self, Buffer, Guarded};
use super::{Consensus, RunningCall};
use crate::error::Error;
use crate::status::{Peer, Role};

/// Takes the result of a request, exactly once: at once if raft refuses the request, and otherwise
/// within a callback. So the limits of [`Callbacks`](super::Callbacks) apply to it.
pub(crate) trait Completion<C>: FnOnce(&C, Result<(), Error>) + Send + 'static {}

impl<C, F: FnOnce(&C, Result<(), Error>) + Send + 'static> Completion<C> for F {}

/// A request that raft has accepted. The field `data` of the request owns this.
struct Pending<C> {
    request: Guarded<sys::raft_request>,
    raft: *mut sys::raft,
    done: Box<dyn Completion<C>>,
}

impl<C> Consensus<C> {
    /// Appends entries to the log of a leader. `done` runs when the *first* one is applied.
    pub(crate) fn propose(&self, owner: &C, entries: Vec<Buffer>, done: impl Completion<C>) {
        let buffers: Vec<_> = entries.into_iter().map(Buffer::into_raw).collect();
        let count = u32::try_from(buffers.len()).expect("the size of a round is limited");

        // SAFETY: see `submit`. The log takes the buffers, and copies their list.
        self.submit(owner, done, |raft, request| unsafe {
            sys::raft_apply(raft, request, buffers.as_ptr(), count, finished::<C>)
        });
    }

    /// Appends an empty entry, and waits until it is applied. If the log already ends with a
    /// pending barrier, raft waits for that one instead.
    pub(crate) fn barrier(&self, owner: &C, done: impl Completion<C>) {
        // SAFETY: see `submit`.
        self.submit(owner, done, |raft, request| unsafe {
            sys::raft_barrier(raft, request, finished::<C>)
        });
    }

    /// Adds a spare.
    pub(crate) fn add_member(&self, owner: &C, peer: &Peer, done: impl Completion<C>) {
        let address = match memory::c_string(peer.address.as_str()) {
            Ok(address) => address,
            Err(error) => return done(owner, Err(error)),
        };

        // SAFETY: see `submit`. Raft copies the address.
        self.submit(owner, done, |raft, request| unsafe {
            sys::raft_add(raft, request, peer.id, address.as_ptr(), finished::<C>)
        });
    }

    /// Changes the role of a member. Raft lets a new voter catch up first.
    pub(crate) fn assign_role(&self, owner: &C, id: u64, role: Role, done: impl Completion<C>) {
        // SAFETY: see `submit`.
        self.submit(owner, done, |raft, request| unsafe {
            sys::raft_assign(raft, request, id, role as c_int, finished::<C>)
        });
    }

    pub(crate) fn remove_member(&self, owner: &C, id: u64, done: impl Completion<C>) {
        // SAFETY: see `submit`.
        self.submit(owner, done, |raft, request| unsafe {
            sys::raft_remove(raft, request, id, finished::<C>)
        });
    }

    /// Asks another voter to take over; 0 lets raft choose one. Raft reports no result for a
    /// transfer that has begun, so `done` gets `Ok` also after a timeout.
    pub(crate) fn transfer(&self, owner: &C, id: u64, done: impl Completion<C>) {
        // SAFETY: see `submit`.
        self.submit(owner, done, |raft, request| unsafe {
            sys::raft_transfer(raft, request, id, transfer_finished::<C>)
        });
    }

    /// Starts a request. `begin` gets an initialized raft outside of its callbacks, and a zeroed
    /// request with room for each kind, which stays in place until it ends. `begin` returns raft's
    /// code, and must pass [`finished`] as the callback.
    fn submit(
        &self,
        owner: &C,
        done: impl Completion<C>,
        begin: impl FnOnce(*mut sys::raft, *mut sys::raft_request) -> c_int,
    ) {
        let request = Guarded::<sys::raft_request>::new();
        let raw = request.as_ptr();
        let pending = Box::new(Pending {
            request,
            raft: self.raft.as_ptr(),
            done: Box::new(done),
        });
        // SAFETY: a new request, whose first field is meant for raft's user.
        unsafe { (*raw).data = Box::into_raw(pending).cast() };

        let code = self.call(owner, |raft| begin(raft, raw));
        if code != 0 {
            // SAFETY: raft never calls back for a request that it has refused.
            unsafe { Pending::take(raw) }.finish(owner, code);
        }
    }
}

impl<C> Pending<C> {
    /// # Safety
    /// The request is from `submit` of a `Consensus<C>`, and raft does not use it any more.
    unsafe fn take(request: *mut sys::raft_request) -> Self {
        // SAFETY: the caller's promise.
        *unsafe { Box::from_raw((*request).data.cast::<Self>()) }
    }

    fn finish(self, owner: &C, code: c_int) {
        assert!(
            self.request.is_intact(),
            "raft's requests are larger than declared"
        );
        (self.done)(owner, memory::result(code));
    }
}

unsafe extern "C" fn finished<C>(request: *mut sys::raft_request, code: c_int) {
    // SAFETY: raft calls this once for a request that it has accepted, within a call. It does not
    // use the request afterwards.
    unsafe {
        let pending = Pending::<C>::take(request);
        let call = RunningCall::<C>::of(pending.raft);
        pending.finish(call.owner, code);
    }
}

unsafe extern "C" fn transfer_finished<C>(request: *mut sys::raft_request) {
    // SAFETY: as in `finished`.
    unsafe { finished::<C>(request, 0) };
}
