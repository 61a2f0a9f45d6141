//! Local copies with blocking calls.

#[path = "api.rs"]
mod api;

use std::sync::{Mutex, PoisonError};

use super::LocalCopy;
use super::fetch::CopyRequest;
use crate::error::Result;
use crate::mode::blocking::{self as mode, complete};
use crate::transport::nonblocking::never;

pub use api::LocalCopies;

type Lock = Mutex<()>;

async fn while_locked<T>(lock: &Lock, work: impl Future<Output = T>) -> T {
    let _guard = lock.lock().unwrap_or_else(PoisonError::into_inner);
    complete(work)
}

async fn fetch(request: &CopyRequest) -> Result<LocalCopy> {
    request.fetch(&mut never)
}
