//! What the thread of a session shares with other threads, and with its running statement.

mod wakeup;

use std::fmt::Debug;
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::Instant;

use parking_lot::Mutex;

use self::wakeup::Wakeup;
pub(crate) use self::wakeup::Woken;

/// Tells whether the sender of a request still waits for the answer.
pub trait Presence: Debug + Send + Sync {
    /// Must not block.
    fn has_left(&self) -> bool;
}

/// Shows a session's place at the write lock to other threads.
pub trait LockProbe: Debug + Send + Sync {
    /// Returns true if the session holds the lock, and a writer waits for it.
    fn blocks_writers(&self) -> bool;

    /// Returns true if the session holds the lock.
    fn holds_lock(&self) -> bool;
}

/// Wakes and ends one session.
#[derive(Debug)]
pub struct Control {
    wakeup: Arc<Wakeup>,
    waker: Waker,
    is_ending: AtomicBool,
    is_aborted: AtomicBool,
    is_killed: AtomicBool,
    client: Mutex<Client>,
    lock: OnceLock<Box<dyn LockProbe>>,
}

#[derive(Debug)]
struct Client {
    address: String,
    /// `None` between two requests.
    request: Option<(Arc<dyn Presence>, Instant)>,
}

impl Control {
    pub(crate) fn new(address: &str) -> io::Result<Self> {
        let wakeup = Arc::new(Wakeup::new()?);
        let client = Client {
            address: address.to_owned(),
            request: None,
        };
        Ok(Self {
            waker: Arc::clone(&wakeup).into(),
            wakeup,
            is_ending: AtomicBool::new(false),
            is_aborted: AtomicBool::new(false),
            is_killed: AtomicBool::new(false),
            client: Mutex::new(client),
            lock: OnceLock::new(),
        })
    }

    /// Ends the session after its present request.
    pub fn end(&self) {
        self.is_ending.store(true, Ordering::SeqCst);
        self.waker.wake_by_ref();
    }

    /// Ends the session, and interrupts its present request.
    pub fn abort(&self) {
        self.is_aborted.store(true, Ordering::SeqCst);
        self.end();
    }

    /// Records that an administrator is about to end the session.
    pub fn note_kill(&self) {
        self.is_killed.store(true, Ordering::SeqCst);
    }

    /// Returns true if the running statement must end: the session is aborted, its client has left,
    /// or the request has taken too long.
    pub fn must_interrupt(&self) -> bool {
        let is_over = match &self.client.lock().request {
            Some((presence, deadline)) => Instant::now() >= *deadline || presence.has_left(),
            None => false,
        };
        is_over || self.is_aborted()
    }

    /// The address of the client that uses the session, or has last used it.
    pub fn client_address(&self) -> String {
        self.client.lock().address.clone()
    }

    pub(crate) fn is_ending(&self) -> bool {
        self.is_ending.load(Ordering::SeqCst)
    }

    pub(crate) fn is_aborted(&self) -> bool {
        self.is_aborted.load(Ordering::SeqCst)
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::SeqCst)
    }

    pub(crate) fn begin_request(&self, from: &str, presence: Arc<dyn Presence>, deadline: Instant) {
        let mut client = self.client.lock();
        from.clone_into(&mut client.address);
        client.request = Some((presence, deadline));
    }

    pub(crate) fn set_deadline(&self, later: Instant) {
        if let Some((_, deadline)) = &mut self.client.lock().request {
            *deadline = later;
        }
    }

    /// The presence would keep the socket of the client open.
    pub(crate) fn end_request(&self) {
        self.client.lock().request = None;
    }

    pub(crate) fn set_lock_probe(&self, probe: Box<dyn LockProbe>) {
        self.lock.set(probe).expect("a session is opened once");
    }

    pub(crate) fn blocks_writers(&self) -> bool {
        self.lock.get().is_some_and(|probe| probe.blocks_writers())
    }

    pub(crate) fn holds_lock(&self) -> bool {
        self.lock.get().is_some_and(|probe| probe.holds_lock())
    }

    /// Ends the present or the next [`Self::sleep`].
    pub(crate) const fn waker(&self) -> &Waker {
        &self.waker
    }

    /// Only the thread of the session may call this.
    pub(crate) fn sleep(&self, socket: Option<BorrowedFd<'_>>, deadline: Instant) -> Woken {
        self.wakeup.sleep(socket, deadline)
    }
}
