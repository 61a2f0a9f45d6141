//! Passes requests to the thread of a session.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

use super::Stream;
use crate::caller::Asked;
use crate::control::Control;

/// The right to use a session. Dropping it ends the session.
pub(crate) struct Worker {
    inbox: Arc<Inbox>,
    _place: OwnedSemaphorePermit,
}

/// A request, and the stream on which it runs. The stream has the worker.
pub(crate) struct Job {
    pub(crate) asked: Asked,
    pub(crate) stream: Stream,
}

/// What the thread of a session should run next.
pub(crate) struct Inbox {
    pub(crate) control: Arc<Control>,
    /// The thread expects a request on the connection that it has just answered.
    pub(crate) has_guest: AtomicBool,
    slot: Mutex<Slot>,
}

enum Slot {
    Open(Option<Box<Job>>),
    /// The thread takes no more jobs.
    Closed,
}

impl Worker {
    /// The caller starts the thread.
    pub(crate) fn new(client_address: &str, place: OwnedSemaphorePermit) -> io::Result<Self> {
        let inbox = Inbox {
            control: Arc::new(Control::new(client_address)?),
            has_guest: AtomicBool::new(false),
            slot: Mutex::new(Slot::Open(None)),
        };
        Ok(Self {
            inbox: Arc::new(inbox),
            _place: place,
        })
    }

    pub(crate) const fn inbox(&self) -> &Arc<Inbox> {
        &self.inbox
    }

    pub(crate) fn control(&self) -> &Arc<Control> {
        &self.inbox.control
    }

    pub(crate) fn has_guest(&self) -> bool {
        self.inbox.has_guest.load(Ordering::Relaxed)
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.control().is_ending()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.control().end();
    }
}

impl Inbox {
    /// Returns the job if the thread has ended.
    pub(crate) fn put(&self, job: Box<Job>) -> Result<(), Box<Job>> {
        match &mut *self.slot.lock() {
            Slot::Closed => return Err(job),
            Slot::Open(slot) => {
                assert!(slot.is_none(), "a session has one worker");
                *slot = Some(job);
            }
        }
        self.control.waker().wake_by_ref();
        Ok(())
    }

    pub(crate) fn has_job(&self) -> bool {
        matches!(*self.slot.lock(), Slot::Open(Some(_)))
    }

    pub(crate) fn take(&self) -> Option<Box<Job>> {
        match &mut *self.slot.lock() {
            Slot::Open(slot) => slot.take(),
            Slot::Closed => None,
        }
    }

    /// Returns the job that has not run.
    pub(crate) fn close(&self) -> Option<Box<Job>> {
        self.control.end();
        match std::mem::replace(&mut *self.slot.lock(), Slot::Closed) {
            Slot::Open(job) => job,
            Slot::Closed => None,
        }
    }
}
