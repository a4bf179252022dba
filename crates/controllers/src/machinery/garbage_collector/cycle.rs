//! Breaks ownership cycles during foreground deletion. As upstream, the dependent that closes the cycle stops blocking
//! its owner.

use api::meta;
use api_json::Value;

use super::{FOREGROUND, owner, patch_metadata, waits};
use crate::lister::owners_of;
use crate::view::Object;
use crate::{Action, View};

/// The maximum number of objects visited per owner. Real chains are short; this bounds the search in a malicious one.
const MAX_VISITED: usize = 1000;

/// Unblocks a waiting owner from the dependents that transitively wait for that owner.
pub(super) fn break_cycle(view: &dyn View, waiting: &Value) -> Vec<Action> {
    let blocked = blocked_by(view, waiting);
    if blocked.is_empty() {
        return Vec::new();
    }

    let uid = meta::uid(waiting);
    let closes_cycle =
        |dependent: &Object| owner::blocks(dependent, uid) && blocked.iter().any(|owner| owner == meta::uid(dependent));
    view.by_owner(uid).filter(closes_cycle).filter_map(|dependent| unblock(view, &dependent, uid)).collect()
}

/// Returns the UIDs of all owners that this object transitively blocks.
fn blocked_by(view: &dyn View, object: &Value) -> Vec<String> {
    let mut visited = Vec::new();
    let mut next = waiting_owners(view, object);

    while visited.len() < MAX_VISITED
        && let Some(owner) = next.pop()
    {
        let uid = meta::uid(&owner).to_owned();
        if !visited.contains(&uid) {
            next.extend(waiting_owners(view, &owner));
            visited.push(uid);
        }
    }
    visited
}

/// Returns the owners that this object directly blocks.
fn waiting_owners(view: &dyn View, object: &Value) -> Vec<Object> {
    let blocking = owners_of(object).iter().filter(|reference| reference.block_owner_deletion());
    let owners = blocking.filter_map(|reference| owner::find(view, meta::namespace(object), reference));
    owners.filter(|owner| waits(owner, FOREGROUND)).collect()
}

/// Clears `blockOwnerDeletion`, but keeps the owner reference.
fn unblock(view: &dyn View, dependent: &Value, uid: &str) -> Option<Action> {
    let mut references = owners_of(dependent).to_vec();
    for reference in references.iter_mut().filter(|reference| reference.uid() == uid) {
        reference.set_block_owner_deletion(false);
    }
    patch_metadata(view, dependent, "ownerReferences", references.into_iter().map(Value::from).collect())
}
