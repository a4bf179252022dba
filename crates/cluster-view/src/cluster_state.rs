//! The cluster state that reconcilers read besides API objects.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use controllers::view::{Cluster, DefaultTolerations, Ejection, Member, Outage};
use jiff::{SignedDuration, Timestamp};
use membership_core::fitness::{Duty, Fault};
use membership_core::reachability::Layout;
use membership_core::{NodeId, Role, member};
use node_base::handles::feed::dns_addresses;
use node_base::handles::{ClusterKey, LocalNode, Members, PodPaths, network};
use node_base::secrets::Secrets;
use store::View;

/// How long the pods behind a bad link count as reachable. They still serve a little, and the cause is often a burst of
/// traffic or interference that passes.
const BAD_LINK_GRACE: Duration = Duration::from_secs(30);

/// Reads the [`Cluster`] that reconcilers see.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct ClusterReader {
    pub node: LocalNode,
    pub members: Members,
    pub cluster_key: ClusterKey,
    pub paths: PodPaths,
}

impl ClusterReader {
    /// Returns the cluster state as this node sees it. Unknown parts are empty; their keys are enqueued again once they
    /// are known.
    pub fn read(&self, view: &View) -> Cluster {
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
            ejection: self.ejection(member.id),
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

    /// Returns a member's outage if it is unreachable, has a hung disk or cannot use the API.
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
        let fitness = liveness.fitness.cluster.borrow();
        let since = fitness.failing_since(member, Fault::Disk).or(fitness.failing_since(member, Fault::ApiAccess))?;
        Some(Outage { since: ago(since.elapsed()), data_plane_reachable: true, is_site_cut_off: false })
    }

    fn ejection(&self, member: NodeId) -> Ejection {
        let fitness = self.members.liveness.fitness.cluster.borrow();
        let from_pods = fitness.is_ejected(member, Duty::Pods);

        let lost_at = |fault: &Fault| {
            let onset = ago(fitness.failing_since(member, *fault)?.elapsed());
            onset.checked_add(if *fault == Fault::Link { BAD_LINK_GRACE } else { Duration::ZERO }).ok()
        };
        let pods_lost_at = Duty::Pods.faults().iter().filter_map(lost_at).min().filter(|_| from_pods);

        Ejection { from_pods, from_api: fitness.is_ejected(member, Duty::Api), pods_lost_at }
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
