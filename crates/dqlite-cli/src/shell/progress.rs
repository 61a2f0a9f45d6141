//! One changing line on the terminal while a statement takes long.
//!
//! The session of the statement is busy, so a second connection finds it in the node's list.

use std::future::pending;
use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use dqlite_client::Config;
use dqlite_client::admin::SessionInfo;
use dqlite_client::admin::tokio::Admin;
use dqlite_health::describe_progress;
use tokio::time::{sleep, timeout};

const DELAY: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The progress of one statement. The line is removed when this is dropped.
pub(super) struct ProgressLine<'c> {
    /// `None` if no progress is shown.
    config: Option<&'c Config>,
    server: String,
    is_shown: bool,
}

/// Gives the connections of this shell a name by which it finds them, unless they have one.
pub(super) fn with_name(mut config: Config) -> Config {
    let name = || format!("shell-{:08x}", fastrand::u32(..));
    config.application_name.get_or_insert_with(name);
    config
}

impl<'c> ProgressLine<'c> {
    pub(super) fn new(config: Option<&'c Config>, server: &str) -> Self {
        Self {
            config,
            server: server.to_owned(),
            is_shown: false,
        }
    }

    /// Updates the line until the future is dropped.
    pub(super) async fn show(mut self) -> ! {
        let Some(config) = self.config else {
            pending::<!>().await
        };
        let started = Instant::now();
        sleep(DELAY).await;

        let mut admin = Some(Admin::new(config));
        loop {
            let mut sessions = Vec::new();
            if let Some(asking) = &admin {
                match timeout(ANSWER_TIMEOUT, asking.sessions_from(&self.server)).await {
                    Ok(Ok(listed)) => sessions = listed,
                    // The credential may not list sessions, which leaves the time to show.
                    Ok(Err(error)) if error.failure().is_some() => admin = None,
                    Ok(Err(_)) | Err(_) => {}
                }
            }

            let text = describe(started.elapsed(), own_session(&sessions, config));
            self.is_shown = true;
            // Nobody can be told if stderr is closed.
            let _ = write!(io::stderr(), "\r\x1b[K{text}");
            sleep(INTERVAL).await;
        }
    }
}

impl Drop for ProgressLine<'_> {
    fn drop(&mut self) {
        if self.is_shown {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

/// Returns `None` if several sessions could be the shell's, because the user has chosen the name.
fn own_session<'s>(sessions: &'s [SessionInfo], config: &Config) -> Option<&'s SessionInfo> {
    let mut candidates = sessions.iter().filter(|it| {
        it.application == config.application_name
            && it.database == config.database
            && it.state == "active"
    });
    let first = candidates.next()?;
    candidates.next().is_none().then_some(first)
}

fn describe(elapsed: Duration, session: Option<&SessionInfo>) -> String {
    let activity = session.and_then(|session| match session.waits_for {
        Some(0) => Some("waiting for the write lock".to_owned()),
        Some(holder) => Some(format!("waiting for session {holder}")),
        None => describe_progress(session),
    });
    let activity = activity.as_deref().unwrap_or("running");
    format!("{} s: {activity}", elapsed.as_secs())
}
