//! Makes sure that the copy of a follower has every write that was acknowledged before.
//!
//! SQLite counts changes of the schema in the header of the file. A table that is created and
//! dropped in one transaction leaves nothing but a higher number there.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use dqlite_client::Config;
use dqlite_client::internal::platform::FileExt as _;

use crate::cli::databases::{SCHEMA_VERSION, open_existing};
use crate::cli::failure::{Failure, Result};
use crate::cli::retry::patiently;

/// The place of the number in the header.
const SCHEMA_VERSION_AT: u64 = 40;
const TABLE: &str = "_dqlite_backup";

/// The number in the header after all earlier writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark(u32);

impl Mark {
    /// Writes the mark through the leader.
    pub(crate) fn write(config: &Config, patience: Duration) -> Result<Self> {
        patiently(patience, || Self::try_write(config))
    }

    fn try_write(config: &Config) -> Result<Self> {
        // The mark would create a database that does not exist.
        let mut connection = open_existing(config)?;
        let mut transaction = connection.transaction()?;
        transaction.execute(&format!("CREATE TABLE {TABLE} (x)"), ())?;
        transaction.execute(&format!("DROP TABLE {TABLE}"), ())?;
        let version: i64 = transaction.query_scalar(SCHEMA_VERSION, ())?;
        transaction.commit()?;
        let version = u32::try_from(version & i64::from(u32::MAX));
        Ok(Self(version.map_err(Failure::failed)?))
    }

    /// Returns true if a database file was copied after this mark.
    pub(crate) fn is_in(self, copy: &Path) -> io::Result<bool> {
        let mut version = [0_u8; 4];
        File::open(copy)?.read_exact_at(&mut version, SCHEMA_VERSION_AT)?;
        // The highest byte comes first.
        let version = version.iter();
        Ok(self.is_reached_by(version.fold(0, |high, byte| high << 8 | u32::from(*byte))))
    }

    /// The number may begin again at 0.
    const fn is_reached_by(self, version: u32) -> bool {
        version.wrapping_sub(self.0) < 1 << 31
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_versions_have_the_mark() {
        for (mark, version, is_in) in [
            (7, 7, true),
            (7, 9, true),
            (7, 6, false),
            (u32::MAX, 1, true),
            (1, u32::MAX, false),
        ] {
            assert_eq!(Mark(mark).is_reached_by(version), is_in, "{mark} {version}");
        }
    }
}
