//! Ctrl-C: it ends the running statement, or else the process.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

use crate::cli::exit_status::ExitStatus;
use crate::system;

/// Receives the signal SIGINT.
#[derive(Clone, Debug)]
pub(crate) struct Interrupt(Arc<State>);

#[derive(Debug, Default)]
struct State {
    /// A statement is running, which ends at a signal.
    is_running: AtomicBool,
    was_pressed: AtomicBool,
    pressed: Notify,
    /// Between statements, signals are ignored instead of ending the process.
    is_interactive: bool,
}

/// While this value lives, a signal ends the statement and not the process.
pub(crate) struct Running<'i>(&'i Interrupt);

impl Interrupt {
    /// Starts to handle the signal.
    pub(crate) fn install(is_interactive: bool) -> io::Result<Self> {
        let state = Arc::new(State {
            is_interactive,
            ..State::default()
        });
        let shared = Arc::clone(&state);
        system::on_interrupt(move || shared.press())?;
        Ok(Self(state))
    }

    /// Marks the beginning of a statement.
    pub(crate) fn start(&self) -> Running<'_> {
        self.0.was_pressed.store(false, Ordering::Relaxed);
        self.0.is_running.store(true, Ordering::Relaxed);
        Running(self)
    }

    /// Returns true if the user wants to end the statement.
    pub(crate) fn was_pressed(&self) -> bool {
        self.0.was_pressed.load(Ordering::Relaxed)
    }
}

impl Running<'_> {
    /// Returns true if the user wants to end the statement.
    pub(crate) fn was_pressed(&self) -> bool {
        self.0.was_pressed()
    }

    /// Waits for the signal.
    pub(crate) async fn pressed(&self) {
        while !self.was_pressed() {
            self.0.0.pressed.notified().await;
        }
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.0.is_running.store(false, Ordering::Relaxed);
    }
}

impl State {
    fn press(&self) {
        let is_running = self.is_running.load(Ordering::Relaxed);
        let was_pressed = self.was_pressed.swap(true, Ordering::Relaxed);
        if is_running && !was_pressed {
            self.pressed.notify_one();
        } else if !self.is_interactive {
            std::process::exit(i32::from(ExitStatus::Interrupted as u8));
        }
    }
}
