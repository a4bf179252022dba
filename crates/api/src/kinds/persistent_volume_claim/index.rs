//! Store indexes of PersistentVolumeClaims.

use api_json::Value;

use super::super::persistent_volume::fit;
use super::super::read::{owner_uids, text};
use super::super::volume_attributes_class::{BY_ATTRIBUTES, referenced_classes};
use super::super::{Index, OWNER_INDEX};
use super::BIND_COMPLETED;
use crate::meta;

/// The index of unbound claims by [`unbound_key`].
pub const UNBOUND: &str = "wants";

pub(super) const ALL: &[Index] = &[
    Index { name: OWNER_INDEX, values: owner_uids },
    Index { name: UNBOUND, values: |claim| unbound_key(claim).into_iter().collect() },
    Index { name: BY_ATTRIBUTES, values: referenced_classes },
];

/// Returns what an unbound claim waits for: `volume/<name>` if it names a volume, otherwise `class/<name>`.
#[must_use]
pub fn unbound_key(claim: &Value) -> Option<String> {
    if meta::annotation(claim, BIND_COMPLETED).is_some() {
        return None;
    }
    Some(match text(claim, "/spec/volumeName") {
        "" => format!("class/{}", fit::class(claim).unwrap_or_default()),
        volume => format!("volume/{volume}"),
    })
}
