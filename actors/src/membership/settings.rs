//! Records a member's zone, voter preference and feature level in the replicated state.

use membership::{Member, NodeId, VoterPreference, features, keys, member};
use serde::{Deserialize, Serialize};
use store::Guard;
use supervisor::Error;

use crate::context::Context;

/// The settings that a member publishes with [`SETTINGS`]. Sent as JSON, which may gain fields. Absent fields are left
/// unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Settings {
    /// The member's failure zone.
    pub(crate) zone: Option<String>,
    /// Whether the member may become a voter.
    pub(crate) voter: Option<VoterPreference>,
    /// The highest feature level that the member supports.
    pub(crate) features: Option<u32>,
}

impl Settings {
    /// Returns `member` with these settings applied.
    pub(crate) fn applied(&self, member: &Member) -> Member {
        let mut member = member.clone();
        member.zone = self.zone.clone().unwrap_or(member.zone);
        member.voter = self.voter.map_or(member.voter, |preference| member.voter.with_request(preference));
        member
    }
}

/// Writes a member's settings if they changed.
///
/// # Errors
/// Fails if there is no quorum, `id` is not a member, or the zone is not a valid label value.
pub(crate) async fn update_settings(context: &Context, id: NodeId, settings: Settings) -> Result<(), Error> {
    let view = context.view().await?;
    let key = keys::member(id);
    let record = view.get(&key).ok_or("no such member")?;
    let member: Member = member::decode(record).ok_or("its record is unreadable")?;
    let set = settings.applied(&member);
    let new_level = settings.features.filter(|level| features::known(&view).get(&id) != Some(level));
    let mut ops: Vec<_> = new_level.map(|level| features::report(id, level)).into_iter().collect();
    if set != member {
        ops.push(member::put(key.clone(), &set));
    }
    if ops.is_empty() {
        return Ok(());
    }
    if !api::names::label_value(&set.zone).is_empty() {
        return Err(format!("the zone {:?} is not a valid label value", set.zone).into());
    }
    context.write(vec![Guard::Unchanged(key, record.modified)], ops).await
}
