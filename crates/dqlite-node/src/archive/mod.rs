//! The option `archive`: this node writes the archive while it leads.

pub(crate) mod lineage;
pub(crate) mod page_source;
pub(crate) mod record;

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use dqlite_archive::{Archive, Archiver, DEFAULT_KEEP, Error, Event, Time};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use self::page_source::PageSource;
use crate::config::runtime::RuntimeOptions;
use crate::config::{Complaint, NodeConfig};
use crate::error::HostError;
use crate::replica::Replica;
use crate::status::node_state::NodeState;

/// An operator may repair the place while the node runs.
const WRONG_PLACE_PAUSE: Duration = Duration::from_secs(30);
/// During that pause, the node looks this often for `dqlite archive claim`.
const CLAIM_INTERVAL: Duration = Duration::from_millis(250);

/// The thread of the archiver. It stops when this is dropped.
pub(crate) struct Archiving {
    archiver: Arc<Archiver>,
    ended: oneshot::Receiver<dqlite_archive::Result<()>>,
    checked: oneshot::Receiver<dqlite_archive::Result<Option<Time>>>,
}

/// The archive that the options name. Nothing is contacted, so an outage stops no node.
pub(crate) fn open(config: &NodeConfig) -> Result<Option<Archive>, HostError> {
    let Some(place) = &config.archive else {
        return Ok(None);
    };
    let opened = Archive::open(&place.to_string_lossy(), config.archive_key_file.as_deref());
    opened.map(Some).map_err(|error| {
        HostError::Config(vec![Complaint {
            option: "archive".to_owned(),
            value: String::new(),
            reason: format!("cannot be used: {error}"),
        }])
    })
}

impl Archiving {
    /// Returns `None` without the option, and after a warning.
    pub(crate) fn start(
        options: &RuntimeOptions,
        replica: &Arc<Replica>,
        state: &Arc<NodeState>,
    ) -> Option<Self> {
        let own_state = Arc::clone(state);
        let warn = move |text: String| own_state.warn("archive", format!("archive: {text}"));
        let (archive, keep) = options.get(|config| (open(config), config.archive_keep));
        let archive = archive.map_err(|error| warn(error.to_string())).ok()??;
        if let Some(line) = archive.describe_credentials() {
            tracing::info!("{line}");
        }
        let (place, report) = (archive.to_string(), warn.clone());
        let on_event = move |event| match event {
            Event::Archiving(time) => tracing::info!("archiving to {place}: up to date at {time}"),
            Event::Problem(error) => report(format!("{error}; trying again")),
            Event::Warning(text) => report(text),
        };
        // The options do not tell whether their default was given.
        let keep = Some(Duration::from_secs_f64(keep)).filter(|it| *it != DEFAULT_KEEP);
        let archiver = Arc::new(Archiver::new(archive, keep, on_event));
        *state.archiver.lock() = Arc::downgrade(&archiver);
        let mut page_source = PageSource::new(Arc::clone(replica), &Handle::current());
        let ((end, ended), own, report) = (oneshot::channel(), Arc::clone(&archiver), warn.clone());
        let (end_of_check, checked) = oneshot::channel();
        let replica = Arc::clone(replica);
        let run = move || {
            let stored = loop {
                let had_moved = has_moved(&replica);
                match own.run(&mut page_source) {
                    Err(Error::Settings(why)) => report(format!("nothing is archived: {why}")),
                    result => break result,
                }
                pause_after_refusal(&replica, had_moved);
            };

            // The node may have stopped waiting.
            let is_stored = stored.is_ok();
            if end.send(stored).is_ok() && is_stored {
                drop(end_of_check.send(own.check_stored(&mut page_source)));
            }
        };
        let spawned = thread::Builder::new()
            .name("dqlite-archive".to_owned())
            .spawn(run);
        spawned
            .map_err(|error| warn(format!("cannot start a thread: {error}")))
            .ok()?;
        Some(Self {
            archiver,
            ended,
            checked,
        })
    }

    /// Stores the commits up to now, before a handover. The successor may be stopping, too.
    pub(crate) async fn flush(&self, limit: Duration) {
        let archiver = Arc::clone(&self.archiver);
        // It fails only while the runtime stops.
        let _ = spawn_blocking(move || archiver.flush(limit)).await;
    }

    /// Stores the last commits of a leader that has no successor, and reads them back.
    pub(crate) async fn finish(mut self, limit: Duration) {
        self.archiver.stop();
        if let Err(reason) = self.wait_for_end(limit).await {
            tracing::warn!("the archive may lack the last commits: {reason}");
        }
    }

    async fn wait_for_end(&mut self, limit: Duration) -> Result<(), String> {
        let deadline = Instant::now() + limit;
        match timeout_at(deadline, &mut self.ended).await {
            Ok(Ok(Ok(()))) => {}
            Ok(Ok(Err(Error::Conflict))) => return Ok(()),
            Ok(Ok(Err(error))) => return Err(error.to_string()),
            _ => {
                return Err(format!(
                    "it has not finished within {} ms",
                    limit.as_millis()
                ));
            }
        }

        if let Ok(Ok(checked)) = timeout_at(deadline, &mut self.checked).await {
            if let Some(time) = checked.map_err(|error| error.to_string())? {
                tracing::info!("the archive has all commits until {time}");
            }
            return Ok(());
        }

        // A large archive takes longer than a stop may.
        if let Some(damage) = self.archiver.failure() {
            return Err(damage.to_string());
        }
        tracing::info!("the node stops before the files of the archive were checked");
        Ok(())
    }
}

/// Ends early if an operator has confirmed the move.
fn pause_after_refusal(replica: &Replica, had_moved: bool) {
    let begun = Instant::now();
    while begun.elapsed() < WRONG_PLACE_PAUSE && has_moved(replica) == had_moved {
        thread::sleep(CLAIM_INTERVAL);
    }
}

fn has_moved(replica: &Replica) -> bool {
    matches!(lineage::last_move(&replica.store), Ok(Some(_)))
}

impl Drop for Archiving {
    fn drop(&mut self) {
        self.archiver.stop();
    }
}
