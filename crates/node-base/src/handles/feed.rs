//! The membership feed: the members and cluster settings that every node receives.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use api::address::nth;
use api::kinds::config_map::CONFIG_MAP;
use api::kinds::service::SERVICE;
use api::kinds::service_cidr::{self, SERVICE_CIDR};
use apiserver::object;
use cluster_settings::api_address;
use cluster_settings::load_balancer::{self as settings, Settings};
use ipnet::IpNet;
use kubelet_core::config;
use membership_core::decisions::{Roster, SettingsHash, amended};
use membership_core::member::Cluster;
use membership_core::reachability::Layout;
use membership_core::trust::{self, Authorities, Rotation};
use membership_core::{Member, NodeId, features, former, keys, member, ranges};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use store::{Event, Revision, Scope};

use super::api_address::assigned_ip;

/// Seconds before a new key starts to sign tokens, so that every API server has loaded it first.
pub const SETTLED_SECONDS: i64 = 10;

/// Seconds after which every API server signs with the new key. They check every 10 s.
pub const SIGNED_SECONDS: i64 = SETTLED_SECONDS + 20;

/// Namespace of the cluster's own objects.
const SYSTEM_NAMESPACE: &str = "kube-system";

/// The response to `MEMBERS`. Sent as JSON, which may gain fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Feed {
    /// The revision at which the feed was read. Send it with the next request.
    pub revision: Revision,
    /// The cluster's incarnation.
    pub incarnation: u64,
    /// All members, sorted by ID. Unchanged members are shared with the previous feed.
    pub members: Vec<Arc<Member>>,
    /// The cluster settings, with all current pod ranges.
    #[serde(default)]
    pub cluster: Option<Cluster>,
    /// IDs and keys of former members.
    pub removed: Vec<(NodeId, membership_core::KeyFingerprint)>,
    /// The active feature level, or 0 if the sender knows none.
    #[serde(default)]
    pub feature_level: u32,
    /// The feature level that each member supports, sorted by ID.
    #[serde(default)]
    pub features: Vec<(NodeId, u32)>,
    /// The current CAs, if they have been rotated.
    #[serde(default)]
    pub authorities: Option<Authorities>,
    /// The CA rotation in progress.
    #[serde(default)]
    pub rotation: Option<Rotation>,
    /// The unparsed cluster-wide kubelet configuration; see [`kubelet_core::config`].
    #[serde(default)]
    pub kubelet_config: Option<String>,
    /// Load balancer address pools, as the first and last address of each range.
    #[serde(default)]
    pub pools: Vec<(IpAddr, IpAddr)>,
    /// Service ranges in addition to those in `cluster`.
    #[serde(default)]
    pub more_service_ranges: Vec<IpNet>,
}

impl Feed {
    /// Returns the Unix time before which ServiceAccount tokens must be renewed, because the signing key has changed.
    pub fn tokens_since(&self) -> Option<i64> {
        let rotation_started_at = self.rotation.map(|rotation| rotation.started_at);
        let key_changed_at = rotation_started_at.or(self.authorities.map(|authorities| authorities.since))?;
        Some(key_changed_at + SIGNED_SECONDS)
    }

    /// Returns the member with this ID.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        let index = self.members.binary_search_by_key(&id, |member| member.id).ok()?;
        Some(&self.members[index])
    }

    /// Returns whether a member has reported that its release supports a feature level.
    pub fn supports(&self, id: NodeId, level: u32) -> bool {
        features::supports(&self.features, id, level)
    }

    /// Returns the part of the feed that gossip carries.
    pub fn roster(&self) -> Roster {
        Roster {
            revision: self.revision,
            incarnation: self.incarnation,
            members: self.members.clone(),
            features: self.features.clone(),
            removed: self.removed.clone(),
        }
    }

    /// Returns the feed with this roster and the same settings.
    pub fn with_roster(&self, roster: Roster) -> Self {
        let Roster { revision, incarnation, members, features, removed } = roster;
        Self { revision, incarnation, members, features, removed, ..self.clone() }
    }

    /// Returns the hash of everything but the roster.
    pub fn settings_hash(&self) -> SettingsHash {
        let settings = serde_json::to_vec(&self.with_roster(Roster::default())).unwrap_or_default();
        SettingsHash(digest(&SHA256, &settings).as_ref().first_chunk().copied().map_or(0, u64::from_le_bytes))
    }

    /// Returns the pod and Service ranges, which no member's address may be in.
    pub fn reserved_ranges(&self) -> Vec<IpNet> {
        let ranges = self.cluster.iter().flat_map(|cluster| cluster.pod_ranges.iter().chain(&cluster.service_ranges));
        ranges.chain(&self.more_service_ranges).copied().collect()
    }

    /// Returns which of the members' own addresses work throughout the cluster.
    pub fn layout(&self) -> Layout {
        Layout::of(self.members.iter().map(Arc::as_ref))
    }

    /// Returns the site of a member without a zone, if the cluster has measured sites or closed members.
    pub fn measured_site<'a>(&self, member: &'a Member) -> Option<&'a str> {
        let is_spread = self.members.iter().any(|peer| !peer.reachability.site.is_empty() || peer.is_closed());
        if member.zone.is_empty() && is_spread { Some(member.site()) } else { None }
    }

    /// Builds the feed from a view. Returns `None` if the view predates the cluster's bootstrap.
    pub fn of(view: &store::View) -> Option<Self> {
        let removed = membership_core::removed(view);
        Some(Self { removed, ..Self::after(view, Revision(0))? })
    }

    /// Like [`Feed::of`], but reads only what changed since `self`.
    pub fn advance(&self, view: &store::View) -> Option<Self> {
        if self.revision > view.revision() {
            return Self::of(view);
        }

        let update = FeedUpdate::of(view, self.revision)?;
        update.apply_to(self).or_else(|| Self::of(view))
    }

    /// Returns the members that were added or changed, or `None` if any member was removed.
    pub fn changed_since<'a>(&'a self, before: &Self) -> Option<Vec<&'a Member>> {
        // Both lists are sorted by ID, so one pass pairs them up.
        let mut old_members = before.members.iter().peekable();
        let mut changed = Vec::new();
        for member in &self.members {
            let old = old_members.next_if(|old| Arc::ptr_eq(old, member) || old.id == member.id);
            if old != Some(member) {
                changed.push(member.as_ref());
            }
        }

        let has_removal = old_members.peek().is_some() || self.removed != before.removed;
        if has_removal { None } else { Some(changed) }
    }

    /// Builds a feed with only the members written after revision `after`, and without former members.
    fn after(view: &store::View, after: Revision) -> Option<Self> {
        let cluster = member::cluster(view)?;
        let more_service_ranges = more_service_ranges(view, &cluster);
        Some(Self {
            revision: view.revision(),
            incarnation: cluster.incarnation,
            cluster: Some(Cluster { pod_ranges: pod_ranges(view), ..cluster }),
            members: member::changed(view, after).into_iter().map(Arc::new).collect(),
            removed: Vec::new(),
            feature_level: features::level(view),
            features: features::reported_after(view, after).into_iter().collect(),
            authorities: trust::authorities(view),
            rotation: trust::rotation(view),
            kubelet_config: kubelet_config(view),
            pools: pools(view),
            more_service_ranges,
        })
    }
}

/// The response to `MEMBERS_SINCE`: an incremental update, so that a change to one member does not resend all members
/// to every node. Sent as JSON, which may gain fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FeedUpdate {
    /// The changed members. Lists all former members if any was newly removed, and none otherwise.
    changed: Feed,
    /// The total number of members, used to detect missed updates.
    members: usize,
}

impl FeedUpdate {
    /// Returns the changes after revision `after`.
    pub fn of(view: &store::View, after: Revision) -> Option<Self> {
        let mut changed = Feed::after(view, after)?;
        if former::is_removed_after(view, after) {
            changed.removed = membership_core::removed(view);
        }
        Some(Self { changed, members: member::count(view) })
    }

    /// Applies the update to `base`. Returns `None` if an update was missed or the cluster's incarnation differs.
    pub fn apply_to(self, base: &Feed) -> Option<Feed> {
        let Self { changed, members: count } = self;
        let removed_ids = || changed.removed.iter().map(|(id, _)| *id);
        let members = amended(&base.members, changed.members, removed_ids(), |member| member.id);
        let features = amended(&base.features, changed.features, removed_ids(), |(id, _)| *id);
        let removed = if changed.removed.is_empty() { base.removed.clone() } else { changed.removed };

        if members.len() != count || changed.incarnation != base.incarnation {
            return None;
        }
        Some(Feed { members, features, removed, ..changed })
    }
}

/// Returns the cluster DNS addresses: by convention, the tenth address of each Service range set at bootstrap.
pub fn dns_addresses(cluster: &Cluster) -> Vec<IpAddr> {
    const TENTH: u32 = 10;
    let tenth = |range: &IpNet| Some(nth(range.network(), TENTH)).filter(|address| range.contains(address));
    cluster.service_ranges.iter().filter_map(tenth).collect()
}

/// Returns the watch scopes from which a [`Feed`] is built.
pub fn feed_scopes() -> [Scope; 6] {
    let config = |name| object::key(&CONFIG_MAP, SYSTEM_NAMESPACE, name);
    let prefixes = [
        "mesh/".into(),
        config(config::NAME),
        config(settings::NAME),
        config(api_address::NAME),
        object::key(&SERVICE, api_address::NAMESPACE, api_address::NAME),
        object::prefix(&SERVICE_CIDR, ""),
    ];
    prefixes.map(|prefix| Scope { prefix, index: None })
}

/// Returns whether an event may change the [`Feed`]. Consistency check records are excluded: every voter writes one per
/// round, which would resend the feed to all nodes. So would each issued credential.
pub fn affects_feed(event: &Event) -> bool {
    let record = event.new.as_ref().or(event.old.as_ref());
    record
        .is_some_and(|record| !record.key.starts_with(keys::CONSISTENCY_CHECK) && !record.key.starts_with(keys::ISSUED))
}

fn pod_ranges(view: &store::View) -> Vec<IpNet> {
    ranges::pools(view).into_iter().map(|pool| pool.range).collect()
}

/// Returns the additional ranges of ServiceCIDRs, including those that are not ready, because Services may still have
/// addresses from them.
fn more_service_ranges(view: &store::View, cluster: &Cluster) -> Vec<IpNet> {
    let prefix = object::prefix(&SERVICE_CIDR, "");
    let mut ranges = BTreeSet::new();
    for record in view.range(&prefix, None) {
        for cidr in service_cidr::ranges(&object::decode(record)) {
            if let Ok(range) = cidr.parse::<IpNet>() {
                ranges.insert(range.trunc());
            }
        }
    }

    for initial in &cluster.service_ranges {
        ranges.remove(&initial.trunc());
    }
    ranges.into_iter().collect()
}

fn pools(view: &store::View) -> Vec<(IpAddr, IpAddr)> {
    let record = view.get(&object::key(&CONFIG_MAP, SYSTEM_NAMESPACE, settings::NAME));
    let settings = record.map(|record| Settings::read(Some(&object::decode(record))));
    let ranges = settings.iter().flat_map(Settings::all_ranges).map(|range| (range.first, range.last));

    // The setting alone is not enough: if it named a node by mistake, the node would reject connections to its ports.
    ranges.chain(assigned_ip(view).map(|ip| (ip, ip))).collect()
}

/// Truncates an oversized configuration to one character over the limit, so that the node can report the error.
fn kubelet_config(view: &store::View) -> Option<String> {
    let record = view.get(&object::key(&CONFIG_MAP, SYSTEM_NAMESPACE, config::NAME))?;
    let config_map = object::decode(record);
    let text = api_views::ConfigMap::of(&config_map).data().get(config::KEY)?.as_str()?;
    Some(text.chars().take(config::BYTES_MAX + 1).collect())
}

#[cfg(test)]
mod tests;
