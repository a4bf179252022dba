//! What every node is told of members and cluster. Main type: [`Feed`].

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use api::address::nth;
use api::kinds::config_map::CONFIG_MAP;
use api::kinds::service_cidr::{self, SERVICE_CIDR};
use apiserver::object;
use controllers::load_balancer::settings::{self, Settings};
use ipnet::IpNet;
use kubelet::config;
use membership::member::Cluster;
use membership::trust::{self, Authorities, Rotation};
use membership::{Member, NodeId, features, former, keys, member, ranges};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use store::{Event, Revision, Scope};

/// A new key signs tokens only after so long, in seconds: until then every API server has heard of it.
pub(crate) const SETTLED_SECONDS: i64 = 10;

/// After so long, in seconds, every API server signs by the new key: they look every 10 s.
pub(crate) const SIGNED_SECONDS: i64 = SETTLED_SECONDS + 20;

/// Where the cluster's own objects are.
const SYSTEM_NAMESPACE: &str = "kube-system";

/// Answer to `MEMBERS`; JSON, whose fields may grow.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Feed {
    /// The revision this was read at; to be sent with the next question.
    pub revision: Revision,
    /// The cluster's incarnation.
    pub incarnation: u64,
    /// All members, by id. Those that did not change are shared with the feed before.
    pub members: Vec<Arc<Member>>,
    /// The cluster's facts, with all ranges that pods have by now.
    #[serde(default)]
    pub cluster: Option<Cluster>,
    /// Ids and keys of former members.
    pub removed: Vec<(NodeId, membership::KeyFingerprint)>,
    /// The feature level in force; absent where the teller knows of none.
    #[serde(default)]
    pub feature_level: u32,
    /// Which level each member said that it knows, by id.
    #[serde(default)]
    pub features: Vec<(NodeId, u32)>,
    /// The authorities in force, where they are not the first.
    #[serde(default)]
    pub authorities: Option<Authorities>,
    /// The replacement of authorities that is under way.
    #[serde(default)]
    pub rotation: Option<Rotation>,
    /// What is set for all kubelets, as written; see [`kubelet::config`].
    #[serde(default)]
    pub kubelet_config: Option<String>,
    /// Addresses that load balancers have here: the first and the last of each range.
    #[serde(default)]
    pub pools: Vec<(IpAddr, IpAddr)>,
    /// Ranges of Services' addresses beside those in the cluster's facts.
    #[serde(default)]
    pub more_service_ranges: Vec<IpNet>,
}

impl Feed {
    /// ServiceAccount tokens from before this second (Unix time) are to be renewed: another key signs them now.
    pub fn tokens_since(&self) -> Option<i64> {
        let begun = self.rotation.map(|rotation| rotation.begun);
        begun.or(self.authorities.map(|authorities| authorities.since)).map(|since| since + SIGNED_SECONDS)
    }

    /// The member of this id.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        let place = self.members.binary_search_by_key(&id, |member| member.id).ok()?;
        Some(&self.members[place])
    }

    /// What this node's own state says; `None` before the cluster is founded in it.
    pub fn of(view: &store::View) -> Option<Self> {
        let removed = membership::removed(view);
        Some(Self { removed, ..Self::after(view, Revision(0))? })
    }

    /// The same, for the price of what changed since this one.
    pub fn then(&self, view: &store::View) -> Option<Self> {
        let news = (self.revision <= view.revision()).then(|| News::of(view, self.revision)).flatten();
        news.and_then(|news| news.onto(self)).or_else(|| Self::of(view))
    }

    /// Members that are not as they were before; `None` where one has gone.
    pub(crate) fn changed_since<'a>(&'a self, before: &Self) -> Option<Vec<&'a Member>> {
        let mut former = before.members.iter().peekable();
        let is_news =
            |member: &&Arc<Member>| former.next_if(|old| old == member || old.id == member.id) != Some(*member);
        let changed = self.members.iter().filter(is_news).map(Arc::as_ref).collect();
        (former.peek().is_none() && self.removed == before.removed).then_some(changed)
    }

    /// What a state says, but of members only those that were written after that revision, and no former ones.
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
            features: features::said(view, after).into_iter().collect(),
            authorities: trust::authorities(view),
            rotation: trust::rotation(view),
            kubelet_config: kubelet_config(view),
            pools: pools(view),
            more_service_ranges,
        })
    }
}

/// Answer to `MEMBERS_SINCE`; JSON, whose fields may grow. Where a thousand nodes hear of one member, each hears of it alone.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct News {
    /// Of members what changed; former ones all, or none where none is new.
    changed: Feed,
    /// How many members there are, so that what was missed is noticed.
    members: usize,
}

impl News {
    /// What changed after that revision.
    pub fn of(view: &store::View, after: Revision) -> Option<Self> {
        let mut changed = Feed::after(view, after)?;
        if former::is_removed_after(view, after) {
            changed.removed = membership::removed(view);
        }
        Some(Self { changed, members: member::count(view) })
    }

    /// What is known with this; `None` where something was missed, or all of it is of another history.
    pub fn onto(self, known: &Feed) -> Option<Feed> {
        let Self { changed, members: count } = self;
        let gone = || changed.removed.iter().map(|(id, _)| *id);
        let members = amended(&known.members, changed.members, gone(), |member| member.id);
        let features = amended(&known.features, changed.features, gone(), |(id, _)| *id);
        let removed = if changed.removed.is_empty() { known.removed.clone() } else { changed.removed };
        let whole = members.len() == count && changed.incarnation == known.incarnation;
        whole.then_some(Feed { members, features, removed, ..changed })
    }
}

/// A list by id, with what has changed and without what is gone.
fn amended<T: Clone>(known: &[T], changed: Vec<T>, gone: impl Iterator<Item = NodeId>, id: fn(&T) -> NodeId) -> Vec<T> {
    let mut all = known.to_vec();
    for one in changed {
        match all.binary_search_by_key(&id(&one), id) {
            Ok(place) => all[place] = one,
            Err(place) => all.insert(place, one),
        }
    }
    for former in gone {
        if let Ok(place) = all.binary_search_by_key(&former, id) {
            all.remove(place);
        }
    }
    all
}

/// Where every node answers the cluster's names: the tenth address of each range of Services that it was founded with, by custom.
pub(crate) fn dns_addresses(cluster: &Cluster) -> Vec<IpAddr> {
    const TENTH: u32 = 10;
    let tenth = |range: &IpNet| Some(nth(range.network(), TENTH)).filter(|address| range.contains(address));
    cluster.service_ranges.iter().filter_map(tenth).collect()
}

/// The parts of the state that a [`Feed`] is made of.
pub fn feed_scopes() -> [Scope; 4] {
    let config = |name| object::key(&CONFIG_MAP, SYSTEM_NAMESPACE, name);
    let all = ["mesh/".into(), config(config::NAME), config(settings::NAME), object::prefix(&SERVICE_CIDR, "")];
    all.map(|prefix| Scope { prefix, index: None })
}

/// Whether a [`Feed`] may be another one now. Audits are none of it: each voter writes into every one, and all nodes would be told
/// of all members again.
pub(crate) fn concerns_members(event: &Event) -> bool {
    event.new.as_ref().or(event.old.as_ref()).is_some_and(|record| !record.key.starts_with(keys::AUDIT))
}

fn pod_ranges(view: &store::View) -> Vec<IpNet> {
    ranges::pools(view).into_iter().map(|pool| pool.range).collect()
}

/// What ServiceCIDRs add, also those that are not ready: Services may still have addresses of them.
fn more_service_ranges(view: &store::View, cluster: &Cluster) -> Vec<IpNet> {
    let prefix = object::prefix(&SERVICE_CIDR, "");
    let parse =
        |object: Value| service_cidr::ranges(&object).into_iter().filter_map(|range| range.parse().ok()).collect();
    let all = view.range(&prefix, None).flat_map(|record| -> Vec<IpNet> { parse(object::decode(record)) });
    let all: BTreeSet<IpNet> = all.map(|range| range.trunc()).collect();
    all.into_iter().filter(|range| cluster.service_ranges.iter().all(|own| own.trunc() != *range)).collect()
}

fn pools(view: &store::View) -> Vec<(IpAddr, IpAddr)> {
    let record = view.get(&object::key(&CONFIG_MAP, SYSTEM_NAMESPACE, settings::NAME));
    let settings = record.map(|record| Settings::read(Some(&object::decode(record))));
    settings.iter().flat_map(Settings::ranges_of_all).map(|range| (range.first, range.last)).collect()
}

/// A longer text is cut: that it is too long is for the node to say.
fn kubelet_config(view: &store::View) -> Option<String> {
    let record = view.get(&object::key(&CONFIG_MAP, SYSTEM_NAMESPACE, config::NAME))?;
    let text = object::decode(record).pointer("/data")?.get(config::KEY)?.as_str()?.to_owned();
    Some(text.chars().take(config::BYTES_MAX + 1).collect())
}

#[cfg(test)]
mod tests;
