//! Reports the damaged files that are set aside, by a salvage or in a stored directory.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use dqlite_log::SystemDirectory;
use dqlite_log::names::{ASIDE_PREFIX, SegmentName};

/// The names of the files that were set aside.
pub(crate) fn names(directory: &Path) -> io::Result<BTreeSet<String>> {
    let mut names = SystemDirectory::names(directory)?;
    names.retain(|name| name.starts_with(ASIDE_PREFIX));
    Ok(names)
}

/// A message about these files, and the entries that may be lost.
pub(crate) fn report(names: &BTreeSet<String>) -> Option<String> {
    let lost = |name: &String| match name.splitn(3, '-').nth(2).and_then(SegmentName::parse) {
        Some(SegmentName::Closed(first, last)) => {
            format!(
                "{name} (up to {} entries)",
                (last + 1).saturating_sub(first)
            )
        }
        _ => format!("{name} (the latest entries)"),
    };
    let list: Vec<String> = names.iter().map(lost).collect();
    (!list.is_empty()).then(|| {
        format!(
            "the log was corrupt; moved aside: {}; writes that were acknowledged may be missing",
            list.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_counts_the_entries_of_closed_segments() {
        assert_eq!(report(&BTreeSet::new()), None);
        let names = [
            "corrupt-5-0000000000000002-0000000000000009",
            "corrupt-5-open-1",
        ];
        let text = report(&names.map(str::to_owned).into()).unwrap();
        assert!(text.contains("9 (up to 8 entries), corrupt-5-open-1 (the latest entries)"));
    }
}
