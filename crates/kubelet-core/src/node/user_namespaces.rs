//! Allocates host UID and GID ranges for pods with user namespaces (`hostUsers: false`).
//!
//! See <https://kubernetes.io/docs/tasks/configure-pod-container/user-namespaces/>.

use serde::{Deserialize, Serialize};

/// The default number of IDs per pod. `userNamespaces.idsPerPod` must be a multiple of it.
pub const IDS: u32 = 1 << 16;

/// The user whose ranges in subuid(5) and subgid(5) are used for pods.
const KUBELET: &str = "kubelet";

/// A contiguous range of IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdRange {
    /// The first ID.
    pub first: u32,
    /// The number of IDs.
    pub count: u32,
}

/// All blocks except the first, which the host uses, and the last, which contains the invalid ID.
const ALL: IdRange = IdRange { first: IDS, count: u32::MAX - 2 * IDS + 1 };

/// The host's subordinate ID files give `kubelet` a range that pods cannot use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "/etc/subuid and /etc/subgid must give {KUBELET} the same single range, whose start and length are multiples of \
     {IDS}"
)]
pub struct InvalidSubIds;

impl IdRange {
    /// Parses `first:count`.
    fn parse(text: &str) -> Option<Self> {
        let (first, count) = text.split_once(':')?;
        Some(Self { first: first.parse().ok()?, count: count.parse().ok()? })
    }

    fn end(self) -> u64 {
        u64::from(self.first) + u64::from(self.count)
    }

    fn overlaps(self, other: Self) -> bool {
        u64::from(self.first) < other.end() && u64::from(other.first) < self.end()
    }
}

/// Returns the IDs available to pods, given the contents of `/etc/subuid` and `/etc/subgid`.
///
/// # Errors
/// Fails if the files give `kubelet` an unusable range.
pub fn of_node(subuid: &str, subgid: &str) -> Result<IdRange, InvalidSubIds> {
    let range = match (kubelet_ranges(subuid).as_slice(), kubelet_ranges(subgid).as_slice()) {
        ([], []) => return Ok(ALL),
        ([users], [groups]) if users == groups => IdRange::parse(users).ok_or(InvalidSubIds)?,
        _ => return Err(InvalidSubIds),
    };

    let is_aligned = range.first.is_multiple_of(IDS) && range.count.is_multiple_of(IDS);
    if !is_aligned || range.first < ALL.first || range.end() > ALL.end() {
        return Err(InvalidSubIds);
    }

    Ok(range)
}

/// Returns the `first:count` part of each line for the user `kubelet` in a `subuid` or `subgid` file.
fn kubelet_ranges(file: &str) -> Vec<&str> {
    file.lines().filter_map(|line| line.trim().strip_prefix(KUBELET)?.strip_prefix(':')).collect()
}

/// Returns a free range of `count` IDs, starting the search at a position that `random` selects. As upstream, this makes
/// it unlikely that a pod gets the IDs of an earlier pod or of a pod on another node.
#[must_use]
pub fn allocate(node: IdRange, count: u32, used: &[IdRange], random: u32) -> Option<IdRange> {
    // Skip whole ranges, so that the free IDs do not fragment.
    let slots = node.count.checked_div(count)?;
    let skipped = random.checked_rem(slots)? * count;

    let upper = IdRange { first: node.first + skipped, count: node.count - skipped };
    lowest_free(upper, count, used).or_else(|| lowest_free(node, count, used))
}

/// Returns the lowest range of `count` IDs in `node` that overlaps none of `used`, or `None` if there is none.
fn lowest_free(node: IdRange, count: u32, used: &[IdRange]) -> Option<IdRange> {
    let mut used = used.to_vec();
    used.sort_unstable_by_key(|range| range.first);

    let mut free = IdRange { first: node.first, count };
    for range in used {
        if free.overlaps(range) {
            // Continue at the next aligned ID after that range, which may have been allocated with another `idsPerPod`.
            free.first = u32::try_from(range.end().next_multiple_of(u64::from(IDS))).ok()?;
        }
    }

    (free.end() <= node.end()).then_some(free)
}

/// The on-disk record of a pod's IDs, in upstream's format.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct MappingsFile {
    uid_mappings: Vec<Mapping>,
    gid_mappings: Vec<Mapping>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Mapping {
    host_id: u32,
    container_id: u32,
    length: u32,
}

/// Serializes a pod's ID range.
#[must_use]
pub fn write(range: IdRange) -> String {
    let mappings = vec![Mapping { host_id: range.first, container_id: 0, length: range.count }];
    let file = MappingsFile { uid_mappings: mappings.clone(), gid_mappings: mappings };
    serde_json::to_string(&file).expect("numbers always serialize")
}

/// Parses a serialized ID range.
#[must_use]
pub fn read(text: &str) -> Option<IdRange> {
    let file: MappingsFile = serde_json::from_str(text).ok()?;
    file.uid_mappings.first().map(|mapping| IdRange { first: mapping.host_id, count: mapping.length })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u32, count: u32) -> IdRange {
        IdRange { first: first * IDS, count: count * IDS }
    }

    #[test]
    fn ranges_do_not_overlap() {
        let check = |count: u32, used: &[IdRange], expect: Option<IdRange>| {
            assert_eq!(allocate(range(2, 4), count * IDS, used, 0), expect, "{count} {used:?}");
        };
        check(1, &[], Some(range(2, 1)));
        check(1, &[range(3, 1), range(2, 1)], Some(range(4, 1)));
        check(1, &[range(3, 1)], Some(range(2, 1)));
        check(2, &[range(3, 1)], Some(range(4, 2)));
        check(2, &[range(4, 1)], Some(range(2, 2)));
        check(2, &[range(3, 2)], None);
        check(1, &[range(2, 4)], None);
        check(5, &[], None);
        assert_eq!(allocate(ALL, IDS, &[], 0), Some(range(1, 1)));
        assert_eq!(allocate(ALL, ALL.count, &[range(1, 1)], 0), None);
    }

    #[test]
    fn search_starts_anywhere_and_wraps_around() {
        let check = |random: u32, used: &[IdRange], first: u32| {
            assert_eq!(allocate(range(2, 7), 2 * IDS, used, random), Some(range(first, 2)), "{random} {used:?}");
        };
        check(1, &[], 4);
        check(5, &[], 6);
        check(1, &[range(4, 2)], 6);
        check(2, &[range(6, 2)], 2);
    }

    #[test]
    fn reads_node_range_from_subuid_and_subgid() {
        let check = |users: &str, groups: &str, expect: Option<IdRange>| {
            assert_eq!(of_node(users, groups).ok(), expect, "{users:?} {groups:?}");
        };
        check("", "", Some(ALL));
        check("me:100000:65536\nkubelets:1:1\n", "me:100000:65536\n", Some(ALL));
        let one = "me:1:1\nkubelet:131072:7208960\n";
        let other = "kubelet:131072:65536\n";
        check(one, one, Some(range(2, 110)));
        check(one, other, None);
        check(one, "", None);
        for wrong in
            ["kubelet:0:65536", "kubelet:100000:65536", "kubelet:65536:1", "kubelet:x", "kubelet:65536:4294901760"]
        {
            check(wrong, wrong, None);
        }
    }

    #[test]
    fn range_round_trips() {
        let text = r#"{"uidMappings":[{"hostId":65536,"containerId":0,"length":65536}],"gidMappings":[{"hostId":65536,"containerId":0,"length":65536}]}"#;
        assert_eq!((read(text), write(range(1, 1)).as_str()), (Some(range(1, 1)), text));
        assert_eq!(read("{}"), None);
    }
}
