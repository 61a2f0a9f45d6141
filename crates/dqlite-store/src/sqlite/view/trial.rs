//! Shows SQLite the states of a [trial](crate::doubt).

use super::cache_tracker::Purpose;
use super::{Refusal, View};
use crate::commit::versions::Version;
use crate::doubt::Doubts;
use crate::state::State;

/// What SQLite reads during one run of a trial.
#[derive(Clone)]
pub(crate) enum Shown {
    /// The committed state on which the previews are built. A newer one may exist.
    Applied(Version),
    Preview(State),
}

impl View {
    /// See [`Connection::doubts`](crate::Connection::doubts).
    pub(crate) fn doubts(&self, applied: u64, received: u64) -> Doubts {
        self.store
            .announced
            .doubts(&self.database, applied, received)
    }

    /// With `None`, the next statement gets the newest state again.
    pub(crate) fn show(&mut self, shown: Option<Shown>) {
        self.shown = shown;
    }

    /// Returns true if a run of the trial may have read one of these pages.
    pub(crate) fn has_read_any(&self, mut numbers: impl Iterator<Item = u32>) -> bool {
        numbers.any(|number| self.cache.pages.contains(number))
    }

    /// The state for a SHARED lock during a trial.
    pub(super) fn begin_trial_run(&mut self, shown: Shown) -> Result<State, Refusal> {
        self.check_schema_is_known()?;

        match shown {
            Shown::Applied(version) => {
                // The pages of earlier statements would make more previews necessary.
                self.cache.begin(version.number, Purpose::Transaction);
                Ok(version.state)
            }
            Shown::Preview(state) => {
                self.cache.begin_preview();
                Ok(state)
            }
        }
    }
}
