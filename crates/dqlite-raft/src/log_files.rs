//! The names of the files in raft's directory.

use std::path::Path;
use std::{fs, io};

/// A closed segment of the log. Its name has the indexes of its first and its last entry.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Segment<'a> {
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) name: &'a str,
}

impl Segment<'_> {
    pub(crate) fn contains(&self, index: u64) -> bool {
        (self.first..=self.last).contains(&index)
    }
}

pub(crate) fn names(directory: &Path) -> io::Result<Vec<String>> {
    let names = fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().display().to_string()));
    names.collect()
}

/// The oldest comes first.
pub(crate) fn closed_segments(names: &[String]) -> Vec<Segment<'_>> {
    let segments = names.iter().filter_map(|name| {
        let [first, last] = numbers(name)?;
        Some(Segment { first, last, name })
    });
    let mut segments: Vec<_> = segments.collect();
    segments.sort();
    segments
}

/// The parts of a name that has only numbers, with hyphens between them.
pub(crate) fn numbers<const N: usize>(name: &str) -> Option<[u64; N]> {
    let numbers = name.split('-').map(|number| number.parse().ok());
    numbers.collect::<Option<Vec<_>>>()?.try_into().ok()
}
