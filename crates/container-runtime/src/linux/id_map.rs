//! The IDs that exist in the node's own user namespace. An unprivileged Proxmox or Incus container has only some.
//!
//! See user_namespaces(7).

use std::{fs, io};

/// The content of a `uid_map` or `gid_map` file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IdMap(Vec<Extent>);

/// Consecutive IDs, which start at `inside` in this namespace and at `outside` in its parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Extent {
    inside: u64,
    outside: u64,
    count: u64,
}

/// The only extent of the initial user namespace.
const ALL_IDS: Extent = Extent { inside: 0, outside: 0, count: u32::MAX as u64 };

impl Default for IdMap {
    fn default() -> Self {
        Self(vec![ALL_IDS])
    }
}

impl IdMap {
    /// Reads this process's group IDs. A kernel without user namespaces has no such file.
    pub(crate) fn read_groups() -> io::Result<Self> {
        let text = host_fs::if_exists(fs::read_to_string("/proc/self/gid_map"))?;
        Ok(text.as_deref().map(Self::parse).unwrap_or_default())
    }

    /// Parses a `uid_map` or `gid_map`. Each line has the first ID inside the namespace, the first outside, and a
    /// count.
    pub(crate) fn parse(text: &str) -> Self {
        let extent = |line: &str| {
            let mut numbers = line.split_whitespace().map_while(|word| word.parse::<u32>().ok()).map(u64::from);
            Some(Extent { inside: numbers.next()?, outside: numbers.next()?, count: numbers.next()? })
        };
        Self(text.lines().filter_map(extent).filter(|extent| extent.count > 0).collect())
    }

    pub(crate) fn is_initial_namespace(&self) -> bool {
        self.0 == [ALL_IDS]
    }

    /// Lowers the end of a `ping_group_range` to a group that exists, because the kernel rejects any other. Returns
    /// `None` if the value needs no change or is invalid anyway.
    pub(crate) fn clamp_range(&self, range: &str) -> Option<String> {
        let (first, last) = range.trim().split_once(char::is_whitespace)?;
        let first: u64 = first.parse().ok()?;
        let last: u64 = last.trim().parse().ok()?;
        if self.extent_of(last).is_some() || self.is_initial_namespace() {
            return None;
        }

        // The kernel compares the host's IDs, so the range must not end at a group that is mapped below its start.
        let start = self.extent_of(first)?;
        let later = self.0.iter().filter(|extent| extent.outside >= start.outside);
        let ends = later.map(|extent| extent.inside + extent.count - 1);
        let end = ends.filter(|end| (first..last).contains(end)).max()?;
        Some(format!("{first} {end}"))
    }

    fn extent_of(&self, id: u64) -> Option<&Extent> {
        self.0.iter().find(|extent| (extent.inside..extent.inside + extent.count).contains(&id))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ping_range_ends_at_an_existing_group() {
        let all = "0 2147483647";
        let cases = [
            ("         0          0 4294967295\n", all, None),
            ("0 100000 65536", all, Some("0 65535")),
            ("0 1000000 1000000000", all, Some("0 999999999")),
            // The host's video group is passed through.
            ("0 100000 44\n44 44 1\n45 100045 65491", all, Some("0 65535")),
            ("0 100000 65536\n70000 1000 1", all, Some("0 65535")),
            ("0 100000 65536", "100 200", None),
            ("0 100000 65536", "1 0", None),
            ("0 100000 65536", "70000 80000", None),
        ];

        for (map, range, expected) in cases {
            assert_eq!(IdMap::parse(map).clamp_range(range).as_deref(), expected, "{range} in {map}");
        }
    }

    proptest! {
        #[test]
        fn clamping_any_input_is_final(map in "([0-9] [0-9x]{1,10} [0-9]{1,10}\n){0,4}", range in "[0-9] [0-9]{0,21}") {
            let map = IdMap::parse(&map);
            prop_assert_eq!(map.clamp_range(&range).and_then(|clamped| map.clamp_range(&clamped)), None);
        }
    }
}
