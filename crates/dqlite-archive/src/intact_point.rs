//! Finds the point to which a restore can go if its target is damaged.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use crate::archive::Archive;
use crate::error::{Error, Result};
use crate::index::Detail;
use crate::record::Point;
use crate::replay::{Step, Until};
use crate::restore::Target;

impl Archive {
    /// The last point up to the target whose records are intact. It is named by its time, unless
    /// that time names several points.
    pub fn last_intact(&self, target: Target) -> Result<Option<Target>> {
        let point = self.last_with_records(self.until(target)?)?;
        Ok(point.map(|point| self.target_of(point)))
    }

    /// Like [`last_intact`](Self::last_intact), but the pages of all databases are intact, too.
    /// The search reads them.
    pub fn last_complete(&self, target: Target) -> Result<Option<Target>> {
        let Some(last) = self.last_with_records(self.until(target)?)? else {
            return Ok(None);
        };
        if self.has_all_pages(last)? {
            return Ok(Some(self.target_of(last)));
        }

        // The search goes backwards, because an older damaged file may no longer be needed.
        for (number, file) in self.first_uses(last.number)?.into_iter().rev() {
            if !is_damaged(self.read(&file))? {
                continue;
            }
            let before = Until::Number(number.saturating_sub(1));
            if let Some(point) = self.last_with_records(before)?
                && self.has_all_pages(point)?
            {
                return Ok(Some(self.target_of(point)));
            }
        }
        Ok(None)
    }

    fn last_with_records(&self, until: Until) -> Result<Option<Point>> {
        let listing = self.existing_listing()?;
        for base in listing.bases(|it| until.compare(it.last, it.time).is_gt()) {
            let intact = match self.replay(base, until, Detail::Hashes) {
                Err(Error::Damaged(_)) => None,
                replayed => replayed?.0.intact_until,
            };
            if intact.is_some() {
                return Ok(intact);
            }
        }
        Ok(None)
    }

    fn has_all_pages(&self, point: Point) -> Result<bool> {
        let read = self.with_index(Until::Number(point.number), |index, _| {
            let databases: Vec<_> = index.databases.values().collect();
            self.read_pages(index, &databases, |_, _| Ok(()))?;

            // A point that lacks its only database has no damaged page, but is of no use.
            Ok(!databases.is_empty() || index.behind.is_empty())
        });
        match read {
            Err(Error::Damaged(_)) => Ok(false),
            read => read,
        }
    }

    /// The files with the pages of the records up to `last`, in order. Each has the number of the
    /// first record that needs it.
    fn first_uses(&self, last: u64) -> Result<Vec<(u64, String)>> {
        let (mut uses, mut known) = (Vec::new(), BTreeSet::new());
        let first = self.listing()?.lowest_number().unwrap_or(1);
        self.walk(first, |step| {
            let Step::Record(record, _) = step else {
                return Ok(ControlFlow::Continue(()));
            };
            if record.point.number > last {
                return Ok(ControlFlow::Break(()));
            }

            for extent in &record.extents {
                if known.insert(extent.file.clone()) {
                    uses.push((record.point.number, extent.file.clone()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(uses)
    }

    fn target_of(&self, point: Point) -> Target {
        let (by_time, by_number) = (Target::Time(point.time), Target::Point(point.number));
        let is_unique = self.databases_at(by_time).is_ok_and(|it| it.0 == by_number);
        if is_unique { by_time } else { by_number }
    }
}

/// Errors other than damage stay errors.
fn is_damaged<T>(read: Result<T>) -> Result<bool> {
    match read {
        Ok(_) => Ok(false),
        Err(Error::Damaged(_)) => Ok(true),
        Err(error) => Err(error),
    }
}
