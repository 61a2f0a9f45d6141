//! The answer to a request on its way to the client, and the memory that answers may take.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dqlite_proto::Bytes;
use hyper::StatusCode;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinHandle;

use crate::error::Refusal;
use crate::limits::SMALL_BYTES;

const SHORT_BYTES: usize = 32 << 10;

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    pub(crate) first: Bytes,
    /// Only a long cursor has more parts.
    pub(crate) rest: Option<Parts>,
}

/// Whole lines of a cursor.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) bytes: Bytes,
    pub(crate) is_last: bool,
}

/// The further parts of a cursor. Dropping them ends the work that makes them.
#[derive(Debug)]
pub(crate) struct Parts {
    pub(crate) receiver: mpsc::Receiver<Part>,
    owned: Option<Box<dyn Debug + Send + Sync>>,
}

/// A task that ends when this is dropped.
#[derive(Debug)]
pub(crate) struct OwnedTask<T>(pub(crate) JoinHandle<T>);

/// Bytes that all requests share.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    free: Arc<Semaphore>,
    size: Arc<AtomicUsize>,
}

/// The part of a budget that one buffer has. It is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct Share {
    budget: Budget,
    permit: Option<OwnedSemaphorePermit>,
}

impl Reply {
    pub(crate) fn whole(status: StatusCode, body: impl Into<Bytes>) -> Self {
        Self {
            status,
            first: body.into(),
            rest: None,
        }
    }

    pub(crate) fn refused(refusal: &Refusal) -> Self {
        Self::whole(refusal.status, refusal.to_json())
    }
}

impl Parts {
    pub(crate) const fn of(receiver: mpsc::Receiver<Part>) -> Self {
        Self {
            receiver,
            owned: None,
        }
    }

    pub(crate) fn spawn<F>(make: impl FnOnce(mpsc::Sender<Part>) -> F) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (sender, receiver) = mpsc::channel(1);
        let mut parts = Self::of(receiver);
        parts.own(OwnedTask(tokio::spawn(make(sender))));
        parts
    }

    /// Keeps a value whose drop ends the work.
    pub(crate) fn own(&mut self, guard: impl Debug + Send + Sync + 'static) {
        self.owned = Some(Box::new(guard));
    }
}

impl<T> Drop for OwnedTask<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Returns true if the thread of a session may send this answer. A socket takes it at once.
pub(crate) fn is_short(answer: &Result<Reply, Refusal>) -> bool {
    matches!(answer, Ok(reply) if reply.rest.is_none() && reply.first.len() <= SHORT_BYTES)
}

impl Budget {
    pub(crate) fn new(bytes: usize) -> Self {
        Self {
            free: Arc::new(Semaphore::new(bytes)),
            size: Arc::new(bytes.into()),
        }
    }

    /// Only free bytes can go, so a budget may need further calls to shrink. One task calls this.
    pub(crate) fn resize(&self, bytes: usize) {
        let size = self.size.load(Ordering::Relaxed);
        let added = bytes.saturating_sub(size);
        let removed = self.free.forget_permits(size.saturating_sub(bytes));
        self.free.add_permits(added);
        self.size.store(size + added - removed, Ordering::Relaxed);
    }

    pub(crate) fn share(&self) -> Share {
        Share {
            budget: self.clone(),
            permit: None,
        }
    }
}

impl Share {
    /// Returns false if the budget has no room for a buffer of this size.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> bool {
        let Some(missing) = self.missing_for(bytes) else {
            return true;
        };
        let more = Arc::clone(&self.budget.free).try_acquire_many_owned(missing);
        more.map(|more| self.add(more)).is_ok()
    }

    /// Waits until the budget has room for a buffer of this size.
    pub(crate) async fn wait_for(&mut self, bytes: usize) {
        if let Some(missing) = self.missing_for(bytes) {
            let more = Arc::clone(&self.budget.free)
                .acquire_many_owned(missing)
                .await;
            self.add(more.expect("a budget is never closed"));
        }
    }

    /// Returns the bytes, which keep this share until their last clone is dropped.
    pub(crate) fn attach(self, bytes: impl Into<Bytes>) -> Bytes {
        struct Owner {
            bytes: Bytes,
            _permit: OwnedSemaphorePermit,
        }
        impl AsRef<[u8]> for Owner {
            fn as_ref(&self) -> &[u8] {
                &self.bytes
            }
        }

        let bytes = bytes.into();
        match self.permit {
            Some(permit) => Bytes::from_owner(Owner {
                bytes,
                _permit: permit,
            }),
            None => bytes,
        }
    }

    fn missing_for(&self, bytes: usize) -> Option<u32> {
        let held = self
            .permit
            .as_ref()
            .map_or(0, OwnedSemaphorePermit::num_permits);
        let missing = bytes.saturating_sub(SMALL_BYTES + held);
        (missing > 0).then(|| u32::try_from(missing).unwrap_or(u32::MAX))
    }

    fn add(&mut self, more: OwnedSemaphorePermit) {
        match &mut self.permit {
            Some(permit) => permit.merge(more),
            None => self.permit = Some(more),
        }
    }
}
