//! The hosts of the other nodes, and the IP addresses that their names have. PURE.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// A name is not resolved more often than this, however many strangers connect.
const MIN_LOOKUP_INTERVAL: Duration = Duration::from_millis(250);
/// A removed member has this time to learn of its removal.
const REMOVAL_NOTICE: Duration = Duration::from_mins(1);

/// What the machine at an IP address is to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    /// It is the host of another node.
    Node,
    /// It was that until a moment ago.
    Removed,
    Stranger,
}

#[derive(Debug, Default)]
pub(super) struct Hosts(BTreeMap<String, Host>);

#[derive(Debug)]
struct Host {
    /// From the last lookup that found any.
    ips: Vec<IpAddr>,
    /// `None` if the host is an IP address.
    lookups: Option<Lookups>,
    removed_at: Option<Instant>,
}

#[derive(Debug, Default)]
struct Lookups {
    /// When the running lookup began.
    running: Option<Instant>,
    /// When the last finished lookup began.
    finished: Option<Instant>,
}

impl Hosts {
    /// Takes the present hosts. The others count as removed.
    pub(super) fn set(&mut self, present: BTreeSet<String>, now: Instant) {
        self.0.retain(|name, host| {
            if present.contains(name) {
                host.removed_at = None;
                return true;
            }
            now.duration_since(*host.removed_at.get_or_insert(now)) < REMOVAL_NOTICE
        });
        for name in present {
            self.0
                .entry(name)
                .or_insert_with_key(|name| Host::new(name));
        }
    }

    pub(super) fn relation(&self, ip: IpAddr) -> Relation {
        let mut relation = Relation::Stranger;
        for host in self.0.values().filter(|host| host.ips.contains(&ip)) {
            if host.removed_at.is_none() {
                return Relation::Node;
            }
            relation = Relation::Removed;
        }
        relation
    }

    /// Returns a name for which no lookup has found an address yet, although one has ended.
    pub(super) fn unresolved_name(&self) -> Option<&str> {
        for (name, host) in &self.0 {
            let was_tried = host.lookups.as_ref().and_then(|it| it.finished).is_some();
            if was_tried && host.ips.is_empty() && host.removed_at.is_none() {
                return Some(name);
            }
        }
        None
    }

    /// Returns true if each name has the result of a lookup that began at `since` or later.
    pub(super) fn are_resolved(&self, since: Instant) -> bool {
        let present = self.0.values().filter(|host| host.removed_at.is_none());
        let mut all = present.filter_map(|host| host.lookups.as_ref());
        all.all(|lookups| lookups.finished >= Some(since))
    }

    /// Returns the names to resolve, because their results are older than `since`. A name has at
    /// most one running lookup, so a resolver that hangs costs one thread for each.
    pub(super) fn begin_lookups(&mut self, since: Instant, now: Instant) -> Vec<String> {
        let is_old = |began: Instant| began < since && began + MIN_LOOKUP_INTERVAL <= now;
        let mut names = Vec::new();
        for (name, host) in &mut self.0 {
            if let Some(lookups) = &mut host.lookups
                && host.removed_at.is_none()
                && lookups.running.is_none()
                && lookups.finished.is_none_or(is_old)
            {
                lookups.running = Some(now);
                names.push(name.clone());
            }
        }
        names
    }

    /// Stores the result of a lookup. If it has failed, `ips` is empty, and the name keeps its
    /// addresses. Otherwise a leader whose resolver fails would lock out all members.
    pub(super) fn end_lookup(&mut self, name: &str, ips: Vec<IpAddr>) {
        let Some(host) = self.0.get_mut(name) else {
            return;
        };
        if let Some(lookups) = &mut host.lookups {
            lookups.finished = lookups.running.take();
        }
        if !ips.is_empty() {
            host.ips = ips;
        }
    }
}

impl Host {
    fn new(name: &str) -> Self {
        let ip = name.parse::<IpAddr>().ok();
        Self {
            ips: ip.iter().map(IpAddr::to_canonical).collect(),
            lookups: ip.is_none().then(Lookups::default),
            removed_at: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const ONE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
    const TWO: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2));

    fn with(name: &str, now: Instant) -> Hosts {
        let mut hosts = Hosts::default();
        hosts.set(BTreeSet::from([name.to_owned()]), now);
        hosts
    }

    #[test]
    fn removed_host_becomes_a_stranger() {
        let now = Instant::now();
        let mut hosts = with("10.0.0.1", now);
        assert_eq!(hosts.relation(ONE), Relation::Node);
        assert!(hosts.are_resolved(now));

        hosts.set(BTreeSet::new(), now);
        assert_eq!(hosts.relation(ONE), Relation::Removed);

        hosts.set(BTreeSet::new(), now + REMOVAL_NOTICE);
        assert_eq!(hosts.relation(ONE), Relation::Stranger);
    }

    #[test]
    fn name_has_one_lookup_at_a_time_with_pauses() {
        let start = Instant::now();
        let (soon, later) = (start + MIN_LOOKUP_INTERVAL / 2, start + MIN_LOOKUP_INTERVAL);
        let mut hosts = with("h1", start);
        assert_eq!(hosts.begin_lookups(start, start), ["h1"]);
        assert!(hosts.begin_lookups(later, later).is_empty());

        hosts.end_lookup("h1", vec![ONE]);
        assert!(hosts.are_resolved(start) && !hosts.are_resolved(soon));
        assert!(hosts.begin_lookups(soon, soon).is_empty());
        assert_eq!(hosts.begin_lookups(soon, later), ["h1"]);
    }

    #[test]
    fn name_keeps_its_addresses_until_it_has_others() {
        let mut hosts = with("h1", Instant::now());
        hosts.end_lookup("h1", vec![ONE]);
        hosts.end_lookup("h1", Vec::new());
        assert_eq!(hosts.relation(ONE), Relation::Node);

        hosts.end_lookup("h1", vec![TWO]);
        assert_eq!(hosts.relation(ONE), Relation::Stranger);
        assert_eq!(hosts.relation(TWO), Relation::Node);
    }
}
