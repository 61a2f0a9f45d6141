//! The memory of the machine and of the container, which the node shares with other programs.

use std::fs;
use std::path::{Path, PathBuf};

/// The names in a control group of one version.
#[derive(Debug)]
struct Files {
    root: &'static str,
    limit: &'static str,
    usage: &'static str,
    /// The lines of `memory.stat` with the cache of files, which Linux frees before it kills.
    cache: [&'static str; 2],
}

const VERSION_1: Files = Files {
    root: "/sys/fs/cgroup/memory",
    limit: "memory.limit_in_bytes",
    usage: "memory.usage_in_bytes",
    cache: ["total_active_file", "total_inactive_file"],
};
const VERSION_2: Files = Files {
    root: "/sys/fs/cgroup",
    limit: "memory.max",
    usage: "memory.current",
    cache: ["active_file", "inactive_file"],
};

#[derive(Debug)]
pub(crate) struct SystemMemory {
    machine_bytes: Option<u64>,
    /// The control groups of this process that have less than the machine, each with its limit.
    groups: Vec<(Group, u64)>,
}

#[derive(Debug)]
struct Group {
    directory: PathBuf,
    files: &'static Files,
}

/// The memory that all programs of a machine or a container use, without the cache of files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    pub(crate) place: &'static str,
    pub(crate) used_bytes: u64,
    pub(crate) limit_bytes: u64,
}

impl SystemMemory {
    pub(crate) fn find() -> Self {
        let machine_bytes = meminfo_bytes(&read("/proc/meminfo"), "MemTotal:");

        let mut groups = Vec::new();
        for group in groups_in(&read("/proc/self/cgroup")) {
            if let Some(limit) = group.number(group.files.limit)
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
        let of_groups = self.groups.iter().filter_map(|(group, _)| group.usage());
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
    fn usage(&self) -> Option<Usage> {
        let statistics = read(self.directory.join("memory.stat"));
        let mut used_bytes = self.number(self.files.usage)?;
        for name in self.files.cache {
            used_bytes = used_bytes.saturating_sub(number_after(&statistics, name)?);
        }

        Some(Usage {
            place: "container",
            used_bytes,
            limit_bytes: self.number(self.files.limit)?,
        })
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
fn groups_in(listing: &str) -> Vec<Group> {
    let mut groups = Vec::new();
    for line in listing.lines() {
        let mut parts = line.splitn(3, ':');
        let (Some(_), Some(controllers), Some(path)) = (parts.next(), parts.next(), parts.next())
        else {
            continue;
        };
        let files = match controllers {
            "" => &VERSION_2,
            _ if controllers.split(',').any(|one| one == "memory") => &VERSION_1,
            _ => continue,
        };

        for path in Path::new(path.trim_start_matches('/')).ancestors() {
            let directory = Path::new(files.root).join(path);
            groups.push(Group { directory, files });
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_of_containers_are_found() {
        let files = |text| -> Vec<String> {
            let path = |it: Group| it.directory.join(it.files.limit).display().to_string();
            groups_in(text).into_iter().map(path).collect()
        };
        assert_eq!(
            files("0::/pod/node\n"),
            [
                "/sys/fs/cgroup/pod/node/memory.max",
                "/sys/fs/cgroup/pod/memory.max",
                "/sys/fs/cgroup/memory.max"
            ]
        );
        assert_eq!(
            files("5:cpu,cpuacct:/x\n4:memory:/\n"),
            ["/sys/fs/cgroup/memory/memory.limit_in_bytes"]
        );
        let meminfo = "MemTotal:       2048 kB\n";
        assert_eq!(meminfo_bytes(meminfo, "MemTotal:"), Some(2 << 20));
    }

    #[test]
    fn cache_of_files_does_not_fill_a_container() {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("memory.max", "1000\n"),
            ("memory.current", "990\n"),
            ("memory.stat", "anon 9\ninactive_file 100\nactive_file 40\n"),
        ] {
            fs::write(directory.path().join(name), text).unwrap();
        }

        let group = Group {
            directory: directory.path().to_owned(),
            files: &VERSION_2,
        };
        let usage = group.usage().unwrap();
        assert!(usage.exceeds(85) && !usage.exceeds(86));
    }
}
