//! The memory of the machine and of the container, which the node shares with other programs.

use std::fs;
use std::path::{Path, PathBuf};

const CONTROL_GROUPS: &str = "/sys/fs/cgroup";

#[derive(Clone, Copy, Debug)]
enum Version {
    One,
    Two,
}

#[derive(Debug)]
pub(crate) struct SystemMemory {
    machine_bytes: Option<u64>,
    /// The control groups of this process that have less than the machine, each with its limit.
    groups: Vec<(Group, u64)>,
}

#[derive(Debug)]
struct Group {
    directory: PathBuf,
    version: Version,
}

/// The memory that all programs of a machine or a container use, without what Linux frees before
/// it kills: its caches of files, names and inodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    pub(crate) place: &'static str,
    pub(crate) used_bytes: u64,
    pub(crate) limit_bytes: u64,
}

/// The bytes of memory of the machine, or of the container if that has less.
#[must_use]
pub fn available_memory() -> Option<u64> {
    SystemMemory::find().limit()
}

impl SystemMemory {
    /// Reads the present limits. They can change, and the process can move to another group.
    pub(crate) fn find() -> Self {
        let machine_bytes = meminfo_bytes(&read("/proc/meminfo"), "MemTotal:");
        let groups = groups_in(&read("/proc/self/cgroup"), Path::new(CONTROL_GROUPS));
        Self::of(machine_bytes, groups)
    }

    fn of(machine_bytes: Option<u64>, all_groups: Vec<Group>) -> Self {
        let mut groups = Vec::new();
        for group in all_groups {
            if let Some(limit) = group.limit()
                && machine_bytes.is_none_or(|total| limit < total)
            {
                groups.push((group, limit));
            }
        }
        Self {
            machine_bytes,
            groups,
        }
    }

    /// The memory of the machine, or of the container if that is less.
    pub(crate) fn limit(&self) -> Option<u64> {
        let of_groups = self.groups.iter().map(|(_, limit)| *limit);
        of_groups.chain(self.machine_bytes).min()
    }

    pub(crate) fn usages(&self) -> impl Iterator<Item = Usage> {
        let of_groups = self.groups.iter().filter_map(|(group, limit_bytes)| {
            Some(Usage {
                place: "container",
                used_bytes: group.used_bytes()?,
                limit_bytes: *limit_bytes,
            })
        });
        of_groups.chain(self.machine_usage())
    }

    fn machine_usage(&self) -> Option<Usage> {
        let limit_bytes = self.machine_bytes?;
        let available = meminfo_bytes(&read("/proc/meminfo"), "MemAvailable:")?;
        Some(Usage {
            place: "machine",
            used_bytes: limit_bytes.saturating_sub(available),
            limit_bytes,
        })
    }
}

impl Usage {
    pub(crate) const fn exceeds(&self, percent: u64) -> bool {
        self.used_bytes >= self.limit_bytes / 100 * percent
    }
}

impl Group {
    fn limit(&self) -> Option<u64> {
        match self.version {
            // Above `memory.high`, Linux slows the group until raft's timers fail. The text `max`
            // is no limit.
            Version::Two => {
                let limits = ["memory.max", "memory.high"].map(|file| self.number(file));
                limits.into_iter().flatten().min()
            }
            // Only the root has this file. It has no limit, and its statistics can be slow to read.
            Version::One if self.directory.join("release_agent").exists() => None,
            // This limit includes those of the ancestors, which a container cannot see.
            Version::One => number_after(&self.statistics(), "hierarchical_memory_limit"),
        }
    }

    fn used_bytes(&self) -> Option<u64> {
        let statistics = self.statistics();
        let sum = |names: [&str; 3]| -> u64 {
            let lines = names.map(|name| number_after(&statistics, name));
            lines.into_iter().flatten().sum()
        };

        match self.version {
            Version::Two => {
                let reclaimable = sum(["active_file", "inactive_file", "slab_reclaimable"]);
                Some(self.number("memory.current")?.saturating_sub(reclaimable))
            }
            // This version does not tell which memory of the kernel is reclaimable, so none of it
            // counts. The files of a tmpfs are on the lists of anonymous memory.
            Version::One => Some(sum([
                "total_active_anon",
                "total_inactive_anon",
                "total_unevictable",
            ])),
        }
    }

    fn statistics(&self) -> String {
        read(self.directory.join("memory.stat"))
    }

    fn number(&self, file: &str) -> Option<u64> {
        read(self.directory.join(file)).trim().parse().ok()
    }
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

fn meminfo_bytes(meminfo: &str, name: &str) -> Option<u64> {
    number_after(meminfo, name).map(|kibibytes| kibibytes << 10)
}

/// The number in the line that begins with this word.
fn number_after(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        let mut words = line.split_ascii_whitespace();
        words.next().filter(|word| *word == name)?;
        words.next()?.parse().ok()
    })
}

/// The control groups of a process, in versions 1 and 2. A limit of a group also counts for the
/// groups in it.
fn groups_in(listing: &str, mounts: &Path) -> Vec<Group> {
    let mut groups = Vec::new();
    for line in listing.lines() {
        let mut parts = line.splitn(3, ':');
        let (Some(_), Some(controllers), Some(path)) = (parts.next(), parts.next(), parts.next())
        else {
            continue;
        };
        let (version, root) = match controllers {
            "" => (Version::Two, mounts.to_owned()),
            _ if controllers.split(',').any(|one| one == "memory") => {
                (Version::One, mounts.join("memory"))
            }
            _ => continue,
        };

        for path in Path::new(path.trim_start_matches('/')).ancestors() {
            let directory = root.join(path);
            groups.push(Group { directory, version });
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(mounts: &Path, files: &[(&str, &str)]) {
        for (name, text) in files {
            let path = mounts.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
    }

    fn memory_of(listing: &str, mounts: &Path) -> SystemMemory {
        SystemMemory::of(Some(9000), groups_in(listing, mounts))
    }

    #[test]
    fn lowest_limit_of_a_group_and_its_ancestors_counts() {
        let mounts = tempfile::tempdir().unwrap();
        for (file, text, limit) in [
            ("pod/node/memory.max", "max\n", 9000),
            ("pod/node/memory.high", "max\n", 9000),
            ("pod/node/memory.max", "5000\n", 5000),
            ("pod/node/memory.high", "4000\n", 4000),
            ("pod/memory.high", "3000\n", 3000),
            ("memory.max", "2000\n", 2000),
            ("memory.max", "max\n", 3000),
        ] {
            write(mounts.path(), &[(file, text)]);
            let memory = memory_of("0::/pod/node\n", mounts.path());
            assert_eq!(memory.limit(), Some(limit), "{file}");
        }

        let meminfo = "MemTotal:       2048 kB\n";
        assert_eq!(meminfo_bytes(meminfo, "MemTotal:"), Some(2 << 20));
    }

    #[test]
    fn caches_of_the_kernel_do_not_fill_a_container() {
        // In version 1, a container has its own group at the root of the mount.
        let mounts = tempfile::tempdir().unwrap();
        let of_version_1 = "hierarchical_memory_limit 1000\ntotal_inactive_anon 300\n\
             total_active_anon 200\ntotal_inactive_file 100\ntotal_unevictable 50\n";
        let of_version_2 = "anon 500\ninactive_file 100\nactive_file 40\nslab_reclaimable 300\n\
             slab_unreclaimable 50\n";
        write(
            mounts.path(),
            &[
                ("memory/memory.stat", of_version_1),
                ("memory/memory.usage_in_bytes", "990\n"),
                ("memory.max", "1000\n"),
                ("memory.current", "990\n"),
                ("memory.stat", of_version_2),
            ],
        );

        for listing in ["5:cpu,cpuacct:/x\n4:memory:/docker/1f\n", "0::/\n"] {
            let usage = memory_of(listing, mounts.path()).usages().next().unwrap();
            assert_eq!((usage.used_bytes, usage.limit_bytes), (550, 1000));
        }
    }
}
