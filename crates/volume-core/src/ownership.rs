//! Which incarnation of a cluster a repository belongs to. **Stable format.**
//!
//! A repository's path ends in `.<incarnation>-<key generation>`, unless both are 0. Two clusters that were restored
//! from the same state therefore never write to the same place, and need no lock to ensure that.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The repositories that this cluster may change. Each restore or recovery replaces it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Ownership {
    /// This incarnation, or 0 for a cluster that was never restored.
    pub incarnation: u64,
    /// Whether the cluster is a drill, which takes no backups.
    pub is_drill: bool,
    /// The earlier incarnations that an operator has declared dead.
    pub adopted: BTreeSet<u64>,
}

impl Ownership {
    /// Returns whether this cluster may remove backups from the repository at a path.
    #[must_use]
    pub fn owns(&self, path: &str) -> bool {
        let owner = Series::of(path).incarnation;
        owner == self.incarnation || self.adopted.contains(&owner)
    }
}

/// The owner and the key of a repository.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Series {
    /// The incarnation that writes it.
    pub incarnation: u64,
    /// The generation of the recovery key.
    pub key: u32,
}

impl Series {
    /// Returns the series of the repository at a path.
    #[must_use]
    pub fn of(path: &str) -> Self {
        split(path).map(|(_, series)| series).unwrap_or_default()
    }

    /// Returns the path of the same volume's repository in this series.
    #[must_use]
    pub fn path(self, path: &str) -> String {
        let stem = stem(path);
        if self == Self::default() { stem.to_owned() } else { format!("{stem}.{:x}-{}", self.incarnation, self.key) }
    }
}

/// Returns the part of a repository's path that identifies the volume.
#[must_use]
pub fn stem(path: &str) -> &str {
    split(path).map_or(path, |(stem, _)| stem)
}

/// A claim's name may contain dots, but an underscore and the volume's UID follow it, so it never looks like a suffix.
fn split(path: &str) -> Option<(&str, Series)> {
    let (stem, suffix) = path.rsplit_once('.')?;
    let (incarnation, key) = suffix.split_once('-')?;

    Some((stem, Series { incarnation: u64::from_str_radix(incarnation, 16).ok()?, key: key.parse().ok()? }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_names_its_series() {
        let series = Series { incarnation: 0x1_0000_00ab, key: 2 };
        for first in ["cluster", "volumes/shop_data.db-0_12345678-1234", "volumes/__1-1"] {
            let later = series.path(first);

            assert_eq!(later, format!("{first}.1000000ab-2"));
            assert_eq!(Series::of(first), Series::default());
            assert_eq!(Series::of(&later), series);
            assert_eq!(Series::default().path(&later), first);
        }
    }
}
