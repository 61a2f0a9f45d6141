//! Names of scheduled backups, and which of them are kept. No I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use time::OffsetDateTime;
use time::format_description::StaticFormatDescription;
use time::macros::format_description;

const STAMP: StaticFormatDescription =
    format_description!("[year][month][day]T[hour][minute][second]Z");
const STAMP_CHARS: usize = 16;
/// The end of the name of a directory that lacks a damaged database.
pub(crate) const INCOMPLETE: &str = ".incomplete";
/// File systems allow 255 bytes for the whole name.
const MAX_NAME_PART_BYTES: usize = 200;

/// How many backups are kept, such as `hourly=24,daily=7`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Retention(Vec<(Period, usize)>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Period {
    Last,
    Hourly,
    Daily,
    Weekly,
    Monthly,
}

impl Period {
    /// Two backups with equal numbers belong to the same period.
    fn number(self, at: OffsetDateTime) -> i64 {
        let seconds = at.unix_timestamp();
        match self {
            Self::Last => seconds,
            Self::Hourly => seconds / 3600,
            Self::Daily => seconds / 86_400,
            // 1970 began with a Thursday.
            Self::Weekly => (seconds / 86_400 + 3) / 7,
            Self::Monthly => i64::from(at.year()) * 12 + i64::from(u8::from(at.month())),
        }
    }
}

impl FromStr for Retention {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let rule = |rule: &str| {
            let (name, number) = rule.split_once('=')?;
            let period = match name.trim() {
                "last" => Period::Last,
                "hourly" => Period::Hourly,
                "daily" => Period::Daily,
                "weekly" => Period::Weekly,
                "monthly" => Period::Monthly,
                _ => return None,
            };
            let number = number.trim().parse().ok().filter(|number| *number > 0)?;
            Some((period, number))
        };
        let wrong = |part: &str| {
            format!("{part:?} is not one of last=N, hourly=N, daily=N, weekly=N, monthly=N")
        };
        let rules = text
            .split(',')
            .map(|part| rule(part).ok_or_else(|| wrong(part)));
        rules.collect::<Result<_, _>>().map(Self)
    }
}

/// The backups in a directory that replace each other.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Series<'a> {
    /// The files of one database.
    Of(&'a str),
    /// The directories with all databases.
    All,
}

/// How much the copy of a database has. A copy never replaces a fuller one.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Fullness {
    NoTables,
    /// For example, the database was dropped, and the application has created its tables again.
    NoRows,
    Rows,
}

/// The databases of a backup: one in a file, or those in the manifest of a directory.
#[derive(Debug)]
pub(crate) struct Contents {
    pub(crate) saved: BTreeMap<String, Fullness>,
    pub(crate) damaged: Vec<String>,
}

/// The time and the name of a backup.
type Dated<'a> = (OffsetDateTime, &'a String);

impl Series<'_> {
    /// The name of a backup that is made now.
    pub(crate) fn name(self, now: OffsetDateTime, is_compressed: bool) -> String {
        // The format has no part that can fail.
        let stamp = now.format(STAMP).unwrap_or_default();
        format!("{}-{stamp}{}", self.start(), self.end(is_compressed))
    }

    /// Returns true for the name of a backup of this series.
    pub(crate) fn has(self, name: &str) -> bool {
        self.time_of(name).is_some()
    }

    /// The name of the latest backup.
    pub(crate) fn newest(self, names: &[String]) -> Option<&String> {
        let backups = names.iter().filter(|name| self.has(name));
        backups.max_by_key(|name| self.time_of(name))
    }

    /// The backups among the names.
    pub(crate) fn newest_first(self, names: &[String]) -> Vec<Dated<'_>> {
        let mut backups: Vec<Dated<'_>> = names
            .iter()
            .filter_map(|name| Some((self.time_of(name)?, name)))
            .collect();

        // Within one second, the complete set counts as the later one. Otherwise a set with a new,
        // empty database could pass for the last copy before the damage.
        backups.sort_by_key(|(time, name)| (std::cmp::Reverse(*time), name.ends_with(INCOMPLETE)));
        backups
    }

    fn start(self) -> String {
        match self {
            Self::Of(database) => database.replace('/', "_"),
            Self::All => "databases".to_owned(),
        }
    }

    const fn end(self, is_compressed: bool) -> &'static str {
        match (self, is_compressed) {
            (Self::Of(_), false) => ".db",
            (Self::Of(_), true) => ".db.lz4",
            (Self::All, _) => "",
        }
    }

    /// The time in the name of a backup of this series.
    fn time_of(self, name: &str) -> Option<OffsetDateTime> {
        let rest = name.strip_prefix(&self.start())?.strip_prefix('-')?;
        let (stamp, end) = rest.split_at_checked(STAMP_CHARS)?;
        let is_incomplete_set = matches!(self, Self::All) && end == INCOMPLETE;
        let is_backup = end == self.end(false) || end == self.end(true) || is_incomplete_set;
        let time = time::PlainDateTime::parse(stamp, STAMP).ok()?;
        is_backup.then_some(time.assume_utc())
    }
}

/// The name of a database as a part of a file's name. Several names can give the same part.
pub(crate) fn name_part(database: &str) -> String {
    database[..database.floor_char_boundary(MAX_NAME_PART_BYTES)].replace('/', "_")
}

impl Retention {
    /// The names of the backups that no rule keeps. The newest one and all other files stay.
    /// `contents` says what the backups among them have.
    pub(crate) fn expired(
        &self,
        names: &[String],
        series: Series<'_>,
        contents: &HashMap<String, Contents>,
    ) -> Vec<String> {
        let backups = series.newest_first(names);
        let mut kept = self.counted(&backups);

        // Incomplete sets must not use up the counts of the complete ones.
        let mut complete = backups.clone();
        complete.retain(|(_, name)| !name.ends_with(INCOMPLETE));
        kept.extend(self.counted(&complete));
        kept.extend(self.last_copies(&backups, contents));

        kept.extend(self.fuller_copies(&backups, contents));
        kept.extend(last_copies_of_dropped(&backups, contents).into_values());

        let expired = backups.iter().filter(|(_, name)| !kept.contains(name));
        expired.map(|(_, name)| (*name).clone()).collect()
    }

    /// The backups that the counts keep. The newest comes first in `backups`.
    fn counted<'a>(&self, backups: &[Dated<'a>]) -> HashSet<&'a String> {
        let mut kept: HashSet<&String> =
            backups.first().map(|(_, name)| *name).into_iter().collect();
        for (period, count) in &self.0 {
            let mut periods = HashSet::new();
            for (time, name) in backups {
                // The newest backup of each period stands for it.
                if periods.len() < *count && periods.insert(period.number(*time)) {
                    kept.insert(*name);
                }
            }
        }
        kept
    }

    /// The backups that the counts would keep if the emptier copies of a database did not exist.
    /// Otherwise seven nights after an accident, `daily=7` would leave seven empty files.
    fn fuller_copies<'a>(
        &self,
        backups: &[Dated<'a>],
        contents: &HashMap<String, Contents>,
    ) -> Vec<&'a String> {
        let Some(newest) = backups.first().and_then(|it| contents.get(it.1)) else {
            return Vec::new();
        };

        let mut kept = Vec::new();
        for database in newest.saved.keys() {
            for least in [Fullness::NoRows, Fullness::Rows] {
                let mut fuller = backups.to_vec();
                fuller.retain(|(_, name)| fullness_in(contents, name, database) >= Some(least));
                kept.extend(self.counted(&fuller));
            }
        }
        kept
    }

    /// The last set that has a database before its damage, and the last set that names the damage.
    /// The second one is the only record of why the first one stays, and since when.
    ///
    /// Both stay even if a later set has the name again: after a drop, a client may have created an
    /// empty database.
    fn last_copies<'a>(
        &self,
        backups: &[Dated<'a>],
        sets: &HashMap<String, Contents>,
    ) -> Vec<&'a String> {
        let damaged_in = |name: &String| sets.get(name).map_or(&[][..], |set| &set.damaged[..]);

        let mut kept = Vec::new();
        for (at, &(_, name)) in backups.iter().enumerate() {
            let (later, earlier) = (&backups[..at], &backups[at + 1..]);
            for database in damaged_in(name) {
                let lasts = later
                    .last()
                    .is_some_and(|it| damaged_in(it.1).contains(database));
                if lasts || self.is_exceeded_by(later) {
                    continue;
                }

                let has_it = |set: &Contents| set.saved.contains_key(database);
                if let Some(&(_, copy)) =
                    earlier.iter().find(|it| sets.get(it.1).is_some_and(has_it))
                {
                    kept.extend([name, copy]);
                }
            }
        }
        kept
    }

    /// Returns true if these backups are of more periods than each rule keeps.
    fn is_exceeded_by(&self, backups: &[Dated<'_>]) -> bool {
        self.0.iter().all(|(period, count)| {
            let periods: HashSet<i64> = backups.iter().map(|it| period.number(it.0)).collect();
            periods.len() > *count
        })
    }
}

/// The last good set of each database that the newest set lacks. No later backup replaces it, and
/// nothing tells whether the drop was intended. So only the user removes it.
pub(crate) fn last_copies_of_dropped<'a, 'c>(
    backups: &[Dated<'a>],
    contents: &'c HashMap<String, Contents>,
) -> BTreeMap<&'c String, &'a String> {
    let Some(newest) = backups.first().and_then(|it| contents.get(it.1)) else {
        return BTreeMap::new();
    };
    let mut dropped: BTreeSet<&String> = contents.values().flat_map(|it| it.saved.keys()).collect();
    dropped.retain(|it| !newest.saved.contains_key(*it));

    let mut last_copies = BTreeMap::new();
    for database in dropped {
        // Of several that are equally full, `max_by_key` returns the last one.
        let fullness = |name: &&String| fullness_in(contents, name, database);
        let oldest_first = backups.iter().rev().map(|(_, name)| *name);
        if let Some(name) = oldest_first.max_by_key(fullness)
            && fullness(&name) > Some(Fullness::NoTables)
        {
            last_copies.insert(database, name);
        }
    }
    last_copies
}

/// `None` if the backup lacks the database.
fn fullness_in(
    contents: &HashMap<String, Contents>,
    backup: &str,
    database: &str,
) -> Option<Fullness> {
    contents.get(backup)?.saved.get(database).copied()
}

#[cfg(test)]
mod tests {
    use time::Duration;
    use time::macros::datetime;

    use super::*;

    #[test]
    fn newest_backup_of_each_period_is_kept() {
        let start = datetime!(2024-03-01 00:10 UTC);
        let series = Series::Of("a/b");
        let names = (0..72).map(|hour| series.name(start + Duration::hours(hour), hour % 2 == 0));
        let mut names: Vec<String> = names.collect();
        assert_eq!(names[0], "a_b-20240301T001000Z.db.lz4");
        names.extend(["a_b-20240301T001000Z.db.sha256", "other.db"].map(str::to_owned));
        let rules: Retention = "hourly=2,daily=2".parse().unwrap();
        let expired = rules.expired(&names, series, &HashMap::new());
        let kept: Vec<&String> = names
            .iter()
            .filter(|name| !expired.contains(name))
            .collect();
        let days = [
            "20240302T231000Z.db",
            "20240303T221000Z.db.lz4",
            "20240303T231000Z.db",
        ];
        let days = days.map(|end| format!("a_b-{end}"));
        assert_eq!(kept[..3], days.iter().collect::<Vec<_>>());
        assert_eq!(kept.len(), 5, "other files stay");
        assert!("hourly=0".parse::<Retention>().is_err());
        assert!("sometimes=1".parse::<Retention>().is_err());
    }

    /// Makes a backup each hour. Each is given as the letters of its saved and its damaged
    /// databases. A capital letter is a copy without rows. Returns the hours of those that remain.
    fn remaining(rules: &str, backups: &[(&str, &str)]) -> Vec<u8> {
        let rules: Retention = rules.parse().unwrap();
        let letters = |text: &str| text.chars().map(String::from).collect();
        let copy = |letter: char| {
            let fullness = if letter.is_lowercase() {
                Fullness::Rows
            } else {
                Fullness::NoRows
            };
            (letter.to_lowercase().to_string(), fullness)
        };
        let mut sets = HashMap::new();
        for (hour, &(saved, damaged)) in (0..).zip(backups) {
            let time = datetime!(2024-03-01 00:00 UTC) + Duration::hours(hour);
            let end = if damaged.is_empty() { "" } else { INCOMPLETE };
            let (saved, damaged) = (saved.chars().map(copy).collect(), letters(damaged));
            sets.insert(
                Series::All.name(time, false) + end,
                Contents { saved, damaged },
            );

            let names: Vec<String> = sets.keys().cloned().collect();
            for name in rules.expired(&names, Series::All, &sets) {
                sets.remove(&name);
            }
        }

        let hour_of = |name: &String| Series::All.time_of(name).unwrap().hour();
        let mut hours: Vec<u8> = sets.keys().map(hour_of).collect();
        hours.sort_unstable();
        hours
    }

    #[test]
    fn incomplete_sets_do_not_count_against_complete_ones() {
        let backups = [[("ab", ""); 3], [("a", "b"); 3]].concat();
        assert_eq!(remaining("last=2", &backups), [1, 2, 4, 5]);
    }

    #[test]
    fn last_copy_stays_for_the_whole_retention_after_a_drop() {
        // The last copy of c is in an incomplete set. Then b and c are dropped, and c is recreated.
        let mut backups = vec![("abc", ""), ("ac", "b"), ("a", "bc"), ("a", "bc")];
        backups.extend([("ac", ""); 2]);
        assert_eq!(remaining("last=2", &backups), [0, 1, 3, 4, 5]);
        assert_eq!(remaining("daily=7", &backups), [0, 1, 3, 5]);

        // Only b has not come back.
        backups.push(("ac", ""));
        assert_eq!(remaining("last=2", &backups), [0, 5, 6]);
    }

    #[test]
    fn empty_copies_do_not_count_against_good_ones() {
        let mut backups = [[("ab", ""); 3], [("aB", ""); 3]].concat();
        assert_eq!(remaining("last=2", &backups), [1, 2, 4, 5]);

        backups.extend([("ab", ""); 2]);
        assert_eq!(remaining("last=2", &backups), [6, 7]);
    }

    #[test]
    fn last_good_copy_of_a_dropped_database_stays() {
        let mut backups = vec![("ab", ""), ("ab", ""), ("aB", "")];
        backups.extend([("a", ""); 4]);
        assert_eq!(remaining("last=2", &backups), [1, 5, 6]);
    }
}
