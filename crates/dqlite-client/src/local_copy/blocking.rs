//! Local copies with blocking calls.

#[path = "api.rs"]
mod api;

use std::fs;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use super::LocalCopy;
use super::fetch::CopyRequest;
use crate::config::Config;
use crate::error::Result;
use crate::mode::blocking::{self as mode, complete};
use crate::transport::nonblocking::never;

pub use api::LocalCopies;

type Lock = Mutex<()>;

/// Creates `file` as a copy that has every acknowledged write, unless `interrupt` returns true.
#[doc(hidden)]
pub fn copy_to(config: &Config, file: &Path, interrupt: &mut dyn FnMut() -> bool) -> Result<()> {
    let mut request = CopyRequest::new(config, file.parent().unwrap_or(file));
    request.is_current = true;
    let copy = request.fetch(interrupt)?;
    // File systems without hard links copy the data.
    let linked =
        fs::hard_link(copy.path(), file).or_else(|_| fs::copy(copy.path(), file).map(drop));
    linked.map_err(|error| request.unwritten(error))
}

async fn while_locked<T>(lock: &Lock, work: impl Future<Output = T>) -> T {
    let _guard = lock.lock().unwrap_or_else(PoisonError::into_inner);
    complete(work)
}

async fn fetch(request: &CopyRequest) -> Result<LocalCopy> {
    request.fetch(&mut never)
}
