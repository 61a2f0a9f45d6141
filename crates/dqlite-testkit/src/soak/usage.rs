//! Samples what the processes take of the machine, and judges whether it grows.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use dqlite::Node;

const MIB: u64 = 1 << 20;
/// A resource may grow by this part, plus its [margin](Resource::margin).
const GROWTH_PARTS: u64 = 20;

/// Whose resource it is. The nodes count together, because the leader takes more than the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    Nodes,
    Application,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Resource {
    MemoryMib,
    DiskMib,
    Threads,
    OpenFiles,
    StoredFiles,
}

/// The samples of each resource, the oldest one first.
#[derive(Debug, Default)]
pub(super) struct Usage(BTreeMap<(Owner, Resource), Vec<u64>>);

impl Resource {
    /// What a migration or a few more connections change.
    const fn margin(self) -> u64 {
        match self {
            Self::DiskMib => 128,
            Self::MemoryMib | Self::Threads => 8,
            Self::OpenFiles | Self::StoredFiles => 16,
        }
    }

    /// `None` if the process has just ended.
    fn of_process(pid: u32) -> Option<[(Self, u64); 3]> {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let field = |name: &str| {
            let value = status.lines().find_map(|line| line.strip_prefix(name))?;
            value.split_whitespace().next()?.parse::<u64>().ok()
        };
        let open_files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count();

        Some([
            (Self::MemoryMib, field("VmRSS:")? >> 10),
            (Self::Threads, field("Threads:")?),
            (Self::OpenFiles, open_files as u64),
        ])
    }

    /// The page file has holes, so this counts blocks.
    fn of_directory(directory: &Path) -> [(Self, u64); 2] {
        let (mut bytes, mut files) = (0, 0);
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            bytes += entry.metadata().map_or(0, |it| it.blocks() * 512);
            files += 1;
        }
        [(Self::DiskMib, bytes / MIB), (Self::StoredFiles, files)]
    }
}

impl Usage {
    /// Adds a sample, unless a process is missing.
    pub(super) fn sample(&mut self, nodes: &[Node], application: u32) {
        let Some(amounts) = Resource::of_process(application) else {
            return;
        };
        let mut sample = BTreeMap::new();
        sample.extend(amounts.map(|(resource, amount)| ((Owner::Application, resource), amount)));

        for node in nodes {
            let Some(amounts) = node.pid().and_then(Resource::of_process) else {
                return;
            };
            let stored = Resource::of_directory(node.data_dir());
            for (resource, amount) in amounts.into_iter().chain(stored) {
                *sample.entry((Owner::Nodes, resource)).or_default() += amount;
            }
        }

        for (key, amount) in sample {
            self.0.entry(key).or_default().push(amount);
        }
    }

    /// Describes each resource that grows.
    pub(super) fn violations(&self) -> Vec<String> {
        if self.0.is_empty() {
            return vec!["no resource was sampled".to_owned()];
        }

        let mut violations = Vec::new();
        for ((owner, resource), samples) in &self.0 {
            let [_, early, _, late] = medians_of_quarters(samples);
            if late > early + early / GROWTH_PARTS + resource.margin() {
                violations.push(format!("{owner}: {resource} grew from {early} to {late}"));
            }
        }
        violations
    }
}

/// The first quarter is not judged, because the caches fill during it.
fn medians_of_quarters(samples: &[u64]) -> [u64; 4] {
    [0, 1, 2, 3].map(|quarter| {
        let first = quarter * samples.len() / 4;
        let end = ((quarter + 1) * samples.len()).div_ceil(4);
        let mut part = samples[first..end].to_vec();
        part.sort_unstable();
        part[part.len() / 2]
    })
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "medians of the quarters of the second half, and maximum:"
        )?;
        for ((owner, resource), samples) in &self.0 {
            write!(f, "  {owner:16}{resource:16}")?;
            for median in medians_of_quarters(samples) {
                write!(f, "{median:6}")?;
            }
            writeln!(f, "{:8}", samples.iter().max().unwrap_or(&0))?;
        }
        Ok(())
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Nodes => "all nodes",
            Self::Application => "application",
        })
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::MemoryMib => "memory in MiB",
            Self::DiskMib => "disk in MiB",
            Self::Threads => "threads",
            Self::OpenFiles => "open files",
            Self::StoredFiles => "stored files",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(threads: impl Iterator<Item = u64>) -> Vec<String> {
        let samples = [((Owner::Nodes, Resource::Threads), threads.collect())];
        Usage(samples.into()).violations()
    }

    #[test]
    fn steady_growth_is_a_violation_and_a_start_or_a_peak_is_not() {
        let leak = violations((0..100).map(|time| 60 + time));
        assert_eq!(leak, ["all nodes: threads grew from 97 to 147"]);

        assert!(violations((0..100).map(|time| (4 * time).min(90))).is_empty());
        assert!(violations((0..100).map(|time| if time > 95 { 500 } else { 60 })).is_empty());
        assert!(violations(std::iter::once(60)).is_empty());
    }
}
