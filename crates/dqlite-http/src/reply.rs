//! The answer to a request on its way to the client, and the memory that answers may take.

use std::sync::Arc;

use dqlite_proto::Bytes;
use hyper::StatusCode;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinHandle;

use crate::error::Refusal;
use crate::limits::SMALL_BYTES;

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

/// The parts of a cursor. Dropping them ends the task that makes them.
#[derive(Debug)]
pub(crate) struct Parts {
    pub(crate) receiver: mpsc::Receiver<Result<Part, Refusal>>,
    task: JoinHandle<()>,
}

/// Only the first part can be a refusal.
pub(crate) type PartSender = mpsc::Sender<Result<Part, Refusal>>;

/// Bytes that all requests share.
#[derive(Clone, Debug)]
pub(crate) struct Budget(Arc<Semaphore>);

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
    pub(crate) fn spawn<F>(make: impl FnOnce(PartSender) -> F) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (sender, receiver) = mpsc::channel(1);
        let task = tokio::spawn(make(sender));
        Self { receiver, task }
    }
}

impl Drop for Parts {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Budget {
    pub(crate) fn new(bytes: usize) -> Self {
        Self(Arc::new(Semaphore::new(bytes)))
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
        let held = self
            .permit
            .as_ref()
            .map_or(0, OwnedSemaphorePermit::num_permits);
        let missing = bytes.saturating_sub(SMALL_BYTES + held);
        if missing == 0 {
            return true;
        }

        let missing = u32::try_from(missing).unwrap_or(u32::MAX);
        let Ok(more) = Arc::clone(&self.budget.0).try_acquire_many_owned(missing) else {
            return false;
        };
        match &mut self.permit {
            Some(permit) => permit.merge(more),
            None => self.permit = Some(more),
        }
        true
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
}
