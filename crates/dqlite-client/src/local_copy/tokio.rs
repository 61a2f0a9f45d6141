//! Local copies with tokio.

#[expect(clippy::duplicate_mod, reason = "each mode compiles it")]
#[path = "api.rs"]
mod api;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::LocalCopy;
use super::fetch::CopyRequest;
use crate::error::{Error, Result};
use crate::mode::tokio as mode;

pub use api::LocalCopies;

type Lock = tokio::sync::Mutex<()>;

async fn while_locked<T>(lock: &Lock, work: impl Future<Output = T>) -> T {
    let _guard = lock.lock().await;
    work.await
}

async fn fetch(request: &CopyRequest) -> Result<LocalCopy> {
    let given_up = GiveUp::default();
    let (request, flag) = (request.clone(), Arc::clone(&given_up.0));
    let fetched = tokio::task::spawn_blocking(move || {
        let mut interrupt = || flag.load(Ordering::Relaxed);
        request.fetch(&mut interrupt)
    });
    fetched.await.map_err(|panic| {
        Error::usage("the runtime shut down while it made a local copy").with_source(panic)
    })?
}

/// Cancels the copy when the future is dropped.
#[derive(Default)]
struct GiveUp(Arc<AtomicBool>);

impl Drop for GiveUp {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
