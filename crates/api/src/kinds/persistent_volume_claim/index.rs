//! Store indexes of PersistentVolumeClaims.

use serde_json::Value;

use super::{
    super::{
        Index, OWNER_INDEX,
        persistent_volume::fit,
        read::{owner_uids, text},
        volume_attributes_class::{BY_ATTRIBUTES, named_by},
    },
    BIND_COMPLETED,
};
use crate::meta;

/// The index of unbound claims by [`unbound_key`].
pub const WANTS: &str = "wants";

pub(super) const ALL: &[Index] = &[
    Index { name: OWNER_INDEX, values: owner_uids },
    Index { name: WANTS, values: |claim| wants(claim).into_iter().collect() },
    Index { name: BY_ATTRIBUTES, values: named_by },
];

/// Returns what an unbound claim waits for: `volume/<name>` if it names a volume, otherwise `class/<name>`.
#[must_use]
pub fn wants(claim: &Value) -> Option<String> {
    if meta::annotation(claim, BIND_COMPLETED).is_some() {
        return None;
    }
    Some(match text(claim, "/spec/volumeName") {
        "" => format!("class/{}", fit::class(claim).unwrap_or_default()),
        volume => format!("volume/{volume}"),
    })
}
