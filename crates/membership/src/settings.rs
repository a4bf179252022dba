//! Records a member's zone, voter preference and feature level in the replicated state.

use membership_core::{Member, NodeId, VoterPreference, features, keys, member};
use net_cluster::declare_calls;
use net_cluster::rpc::{Empty, Handlers, Json};
use node_base::handles::Store;
use node_base::requests::REQUEST_MAX;
use serde::{Deserialize, Serialize};
use supervisor::Error;

use super::member_record::{self, RecordError};

declare_calls! {
    /// Records the caller's settings. The response confirms the commit.
    pub SETTINGS = Rpc 0x024 for Members: Json<Settings, REQUEST_MAX> => Empty;
}

/// The settings that a member publishes with [`SETTINGS`]. Sent as JSON, which may gain fields. Absent fields are left
/// unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Settings {
    /// The member's failure zone.
    pub zone: Option<String>,
    /// Whether the member may become a voter.
    pub voter: Option<VoterPreference>,
    /// The highest feature level that the member supports.
    pub features: Option<u32>,
}

impl Settings {
    /// Returns `member` with these settings applied.
    pub fn applied(&self, member: &Member) -> Member {
        let mut member = member.clone();
        member.zone = self.zone.clone().unwrap_or(member.zone);
        member.voter = self.voter.map_or(member.voter, |preference| member.voter.with_request(preference));
        member
    }
}

/// Serves [`SETTINGS`].
pub fn register(store: Store, handlers: &Handlers) {
    handlers.unary(SETTINGS, store, |store, caller, settings| async move {
        update_settings(&store, caller, settings).await
    });
}

/// Writes a member's settings if they changed.
///
/// # Errors
/// Fails if there is no quorum, `id` is not a member, or the zone is not a valid label value.
pub async fn update_settings(store: &Store, id: NodeId, settings: Settings) -> Result<(), Error> {
    let view = store.view().await?;
    let (member, unchanged) = member_record::read(&view, id)?;
    let updated = settings.applied(&member);

    let mut ops = Vec::new();
    if let Some(level) = settings.features
        && features::known(&view).get(&id) != Some(&level)
    {
        ops.push(features::report(id, level));
    }
    if updated != member {
        ops.push(member::put(keys::member(id), &updated));
    }
    if ops.is_empty() {
        return Ok(());
    }

    if !api::names::label_value(&updated.zone).is_empty() {
        return Err(RecordError::InvalidZone(updated.zone).into());
    }
    store.write(vec![unchanged], ops).await
}
