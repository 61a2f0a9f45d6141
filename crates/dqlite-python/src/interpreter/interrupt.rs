//! Interrupts a synchronous call from another thread: a flag that the call checks, and a
//! descriptor that wakes it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dqlite_client::internal::platform::{AsFd as _, BorrowedFd, Wakeup};

/// The request to end the synchronous calls of a connection.
///
/// The flag stays set until it is cleared, because one call may consist of several statements, and
/// none may be running at the moment. The caller clears earlier requests before it begins.
#[derive(Debug, Default)]
pub(crate) struct InterruptFlag {
    flag: AtomicBool,
    /// Created for the first synchronous call. Without it, a wait checks the flag every 100 ms.
    wake: Mutex<Option<Arc<Wakeup>>>,
}

impl InterruptFlag {
    /// Begins a statement and returns its waker. It may still be readable from an earlier request.
    pub(crate) fn begin(&self) -> Waker {
        let mut wake = self.wake();
        if wake.is_none() {
            *wake = Wakeup::new().ok().map(Arc::new);
        }
        Waker(wake.clone())
    }

    /// Clears the request.
    pub(crate) fn clear(&self) {
        self.flag.store(false, Ordering::Release);
    }

    /// Requests the end of the call.
    pub(crate) fn set(&self) {
        self.flag.store(true, Ordering::Release);
        if let Some(wake) = &*self.wake() {
            wake.wake();
        }
    }

    /// Returns true if the call should end.
    pub(crate) fn is_set(&self) -> bool {
        self.flag.load(Ordering::Acquire)
    }

    /// Closes the descriptor. No call begins after this.
    pub(crate) fn close(&self) {
        let wake = self.wake().take();
        drop(wake);
    }

    fn wake(&self) -> MutexGuard<'_, Option<Arc<Wakeup>>> {
        self.wake.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The descriptor that wakes a waiting call.
#[derive(Debug)]
pub(crate) struct Waker(Option<Arc<Wakeup>>);

impl Waker {
    /// The descriptor, if one could be created.
    pub(crate) fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.0.as_ref().map(|wake| wake.as_fd())
    }

    /// Resets the descriptor.
    pub(crate) fn reset(&self) {
        if let Some(wake) = &self.0 {
            wake.reset();
        }
    }
}
