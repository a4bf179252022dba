//! Cluster state that reconcilers read besides API objects, and the loop that enqueues keys when it changes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use controllers::view::{Cluster, DefaultTolerations, Member, Outage};
use futures::{FutureExt, StreamExt};
use jiff::{SignedDuration, Timestamp};
use membership_core::reachability::Layout;
use membership_core::{NodeId, Role, member};
use store::{Event, Freshness, Revision, Scope, Storage, View};
use supervisor::Error;

use super::Queues;
use crate::handles::feed::dns_addresses;
use crate::handles::{ClusterKey, LocalNode, Members, PodPaths, Store, network};
use crate::pki::secrets::Secrets;

/// An outage's start is computed from two clocks, so it differs a little each time. Only a larger shift is a change.
const OUTAGE_JITTER: SignedDuration = SignedDuration::from_millis(250);

/// Reads the [`Cluster`] that reconcilers see.
#[derive(Clone)]
pub(crate) struct ClusterReader {
    pub(crate) node: LocalNode,
    pub(crate) members: Members,
    pub(crate) cluster_key: ClusterKey,
    pub(crate) paths: PodPaths,
}

impl ClusterReader {
    /// Returns the cluster state as this node sees it. Unknown parts are empty; their keys are enqueued again once they
    /// are known.
    pub(super) fn read(&self, view: &View) -> Cluster {
        let secrets = self.cluster_key.get().and_then(|key| Secrets::open(view, &key).ok());
        let members = self.members.in_view(view);
        let layout = Layout::of(members.iter().map(Arc::as_ref));
        let cut_off = self.sites_cut_off(&members);

        let voters = members.iter().filter(|member| member.role == Role::Voter);
        let hidden = members.iter().filter(|member| layout.hides(member));
        let described = members.iter().map(|member| Member {
            id: member.id.to_string(),
            name: member.name.clone(),
            api_addresses: network::api_addresses(member, layout),
            outage: self.outage(member.id, cut_off.contains(member.site())),
        });

        Cluster {
            root_ca_pem: secrets.map(|secrets| secrets.api_authority_pem()).unwrap_or_default(),
            members: described.collect(),
            voters: voters.map(|voter| voter.id.to_string()).collect(),
            dns: member::cluster(view).as_ref().map(dns_addresses).unwrap_or_default(),
            lan_addresses: hidden
                .map(|member| (member.name.clone(), member.addresses.iter().map(|address| address.ip()).collect()))
                .collect(),
            api_sites: api_sites(&members, layout),
            leader_started_at: Some(ago(self.node.started_at.elapsed())),
            default_tolerations: DefaultTolerations {
                replaceable: SignedDuration::from_secs(self.node.config.api.replaceable_toleration_seconds.into()),
                ordinary: SignedDuration::from_secs(self.node.config.api.unreachable_toleration_seconds.into()),
            },
        }
    }

    /// Returns the remote sites that have no reachable member.
    fn sites_cut_off<'a>(&self, members: &'a [Arc<membership_core::Member>]) -> BTreeSet<&'a str> {
        let Some(local) = members.iter().find(|member| member.id == self.node.id()) else { return BTreeSet::new() };

        let mut remote = BTreeSet::new();
        let mut reachable = BTreeSet::new();
        for member in members.iter().filter(|member| network::is_remote(local, member)) {
            remote.insert(member.site());
            if self.members.liveness.unreachable_for(member.id).is_none() {
                reachable.insert(member.site());
            }
        }
        &remote - &reachable
    }

    fn outage(&self, member: NodeId, is_site_cut_off: bool) -> Option<Outage> {
        let liveness = &self.members.liveness;
        if member != self.node.id()
            && let Some(unreachable_for) = liveness.unreachable_for(member)
        {
            let data_plane_reachable =
                self.paths.borrow().as_ref().is_some_and(|paths| paths.get(&member) == Some(&true));
            return Some(Outage { since: ago(unreachable_for), data_plane_reachable, is_site_cut_off });
        }

        // A node that cannot use the API or its disk starts no new pods, but its existing pods keep running.
        let without_api_since = liveness.api_access.marked.borrow().get(&member).copied();
        let since = liveness.hung_disks.borrow().get(&member).copied().or(without_api_since)?;
        Some(Outage { since: ago(since.elapsed()), data_plane_reachable: true, is_site_cut_off: false })
    }
}

/// Returns the site of each API address, or nothing if the cluster has one site.
fn api_sites(members: &[Arc<membership_core::Member>], layout: Layout) -> BTreeMap<IpAddr, String> {
    let mut sites = BTreeMap::new();
    if members.iter().all(|member| member.site() == members[0].site()) {
        return sites;
    }

    // An EndpointSlice accepts only label values as hints.
    for member in members.iter().filter(|member| api::names::label_value(member.site()).is_empty()) {
        for address in network::api_addresses(member, layout) {
            sites.insert(address.ip(), member.site().to_owned());
        }
    }
    sites
}

fn ago(elapsed: Duration) -> Timestamp {
    let elapsed = SignedDuration::try_from(elapsed).unwrap_or(SignedDuration::MAX);
    clock::now().checked_sub(elapsed).unwrap_or(Timestamp::UNIX_EPOCH)
}

/// Enqueues the affected keys now and whenever the cluster state changes. Returns if the watch fails, or if the CAs
/// change, which affects every namespace.
pub(super) async fn follow(store: &Store, cluster: &ClusterReader, queues: &Queues) -> Result<(), Error> {
    let mut liveness = cluster.members.liveness.live();
    let mut paths = cluster.paths.subscribe();
    let mut without_api = cluster.members.liveness.api_access.marked.subscribe();
    let mut hung_disks = cluster.members.liveness.hung_disks.subscribe();
    let mut newest = store.view().await?.revision();
    let mut members = store.raft.watch(Scope { prefix: "mesh/".into(), index: None }, newest)?;
    // The secrets may become readable only once this node has the next cluster key.
    let mut key = cluster.cluster_key.subscribe();

    let clock_steps = clock::timeline().step_count();
    let mut before = Arc::new(Cluster::default());
    let mut is_first = true;
    loop {
        // Watches are notified before views are updated, so wait for the revision to avoid a stale read.
        let view = store.raft.read(Freshness::AtLeast(newest)).await?;
        let term = store.leading();
        let now = Arc::new(without_jitter(&before, cluster.read(&view)));

        // Cache it before returning: the next round may enqueue keys before it runs this loop again.
        queues.cache.set_cluster_state(term, clock_steps, &view, now.clone());
        if !is_first && before.root_ca_pem != now.root_ca_pem {
            return Ok(());
        }

        if before != now {
            queues.enqueue_cluster_change(&diff(&before, &now));
        }
        before = now;
        is_first = false;

        tokio::time::sleep(cluster.members.scan_pause()).await;
        tokio::select! {
            changed = liveness.changed() => changed?,
            changed = paths.changed() => changed?,
            changed = without_api.changed() => changed?,
            changed = hung_disks.changed() => changed?,
            changed = key.changed() => changed?,
            batch = members.next() => newest = newest.max(last_revision(batch.ok_or("the watch ended")??)),
        }
        while let Some(batch) = members.next().now_or_never() {
            newest = newest.max(last_revision(batch.ok_or("the watch ended")??));
        }
    }
}

/// Keeps the start times of continuing outages. Otherwise every change to one member would make the controllers read all
/// pods of every unreachable node again.
fn without_jitter(before: &Cluster, mut now: Cluster) -> Cluster {
    now.leader_started_at = before.leader_started_at.or(now.leader_started_at);

    let former = by_id(before);
    for member in &mut now.members {
        if let Some(outage) = &mut member.outage
            && let Some(previous) = former.get(&*member.id).and_then(|member| member.outage)
            && outage.since.duration_since(previous.since).abs() <= OUTAGE_JITTER
        {
            outage.since = previous.since;
        }
    }
    now
}

/// Returns `now` with only the members that were added, changed or removed.
fn diff(before: &Cluster, now: &Cluster) -> Cluster {
    let former = by_id(before);
    let present = by_id(now);

    let new = present.iter().filter(|(id, member)| former.get(*id) != Some(member));
    let removed = former.iter().filter(|(id, _)| !present.contains_key(*id));
    let members = new.chain(removed).map(|(_, member)| Member::clone(member)).collect();
    Cluster { members, ..now.clone() }
}

fn by_id(cluster: &Cluster) -> BTreeMap<&str, &Member> {
    cluster.members.iter().map(|member| (&*member.id, member)).collect()
}

fn last_revision(batch: Arc<[Arc<Event>]>) -> Revision {
    batch.last().map_or(Revision(0), |event| event.revision)
}

impl Queues {
    pub(super) fn enqueue_cluster_change(&self, cluster: &Cluster) {
        for (controller, handle) in &self.controllers {
            let mut keys = Vec::new();
            (controller.on_cluster_change)(cluster, &mut keys);
            for key in keys {
                handle.refresh(key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diff_contains_only_changed_members() {
        let member =
            |id: &str, name: &str| Member { id: id.into(), name: name.into(), api_addresses: Vec::new(), outage: None };
        let cluster = |members: &[Member]| Cluster { members: members.to_vec(), ..Cluster::default() };
        let before = cluster(&[member("1", "stays"), member("2", "old"), member("3", "goes")]);
        let now = cluster(&[member("1", "stays"), member("2", "new"), member("4", "comes")]);
        let to_member = diff(&before, &now);
        assert_eq!(to_member.members.iter().map(|member| &*member.name).collect::<Vec<_>>(), ["new", "comes", "goes"]);
        assert_eq!(diff(&Cluster::default(), &now).members, now.members, "initially all members are new");
    }

    #[test]
    fn continuing_outage_is_not_a_change() {
        let cluster = |millis: i64, data_plane_reachable: bool| {
            let since = Timestamp::from_millisecond(millis).unwrap();
            let outage = Some(Outage { since, data_plane_reachable, is_site_cut_off: false });
            let member = Member { id: "1".into(), name: "n".into(), api_addresses: Vec::new(), outage };
            Cluster { members: vec![member], ..Cluster::default() }
        };
        let before = cluster(0, false);
        for (millis, reachable, changes) in [(3, false, 0), (-3, false, 0), (2000, false, 1), (3, true, 1)] {
            let now = without_jitter(&before, cluster(millis, reachable));
            assert_eq!(diff(&before, &now).members.len(), changes, "{millis} {reachable}");
        }
    }
}
