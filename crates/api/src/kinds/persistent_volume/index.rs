//! Store indexes of PersistentVolumes: by claim, and unclaimed volumes by storage class.

use api_json::Value;

use super::super::read::{owner_uids, text};
use super::super::volume_attributes_class::{BY_ATTRIBUTES, referenced_classes};
use super::super::{Index, OWNER_INDEX};
use super::fit;

/// The index by `claimRef`, as `<namespace>/<name>`.
pub const CLAIM: &str = "claim";

/// The index of unclaimed volumes by storage class.
pub const FREE: &str = "freeOfClass";

pub(super) const ALL: &[Index] = &[
    Index { name: OWNER_INDEX, values: owner_uids },
    Index {
        name: CLAIM,
        values: |volume| claim(volume).into_iter().map(|(of, name)| format!("{of}/{name}")).collect(),
    },
    Index { name: FREE, values: |volume| unclaimed_class(volume).into_iter().map(str::to_owned).collect() },
    Index { name: BY_ATTRIBUTES, values: referenced_classes },
];

/// Returns the namespace and name in a volume's `claimRef`.
#[must_use]
pub fn claim(volume: &Value) -> Option<(&str, &str)> {
    let claim = volume.pointer("/spec/claimRef").filter(|claim| claim.is_object())?;
    Some((text(claim, "/namespace"), text(claim, "/name")))
}

/// Returns the storage class of an unclaimed volume, empty if it has none. Returns `None` for a claimed volume.
#[must_use]
pub fn unclaimed_class(volume: &Value) -> Option<&str> {
    claim(volume).is_none().then(|| fit::class(volume).unwrap_or_default())
}
