//! Enqueues keys when the cluster state that reconcilers read besides API objects changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_view::cluster_state::ClusterReader;
use controllers::view::{Cluster, Member};
use futures::{FutureExt, StreamExt};
use jiff::{SignedDuration, Timestamp};
use node_base::handles::Store;
use store::{Event, Freshness, Revision, Scope, Storage};
use supervisor::Error;

use super::Queues;

/// An outage's start is computed from two clocks, so it differs a little each time. Only a larger shift is a change.
const OUTAGE_JITTER: SignedDuration = SignedDuration::from_millis(250);

/// Enqueues the affected keys now and whenever the cluster state changes. Returns if the watch fails, or if the CAs
/// change, which affects every namespace.
pub(super) async fn follow(store: &Store, cluster: &ClusterReader, queues: &Queues) -> Result<(), Error> {
    let mut liveness = cluster.members.liveness.live();
    let mut paths = cluster.paths.subscribe();
    let mut fitness = cluster.members.liveness.fitness.cluster.subscribe();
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
            changed = fitness.changed() => changed?,
            changed = key.changed() => changed?,
            batch = members.next() => newest = newest.max(last_revision(batch.ok_or("the watch ended")??)),
        }
        while let Some(batch) = members.next().now_or_never() {
            newest = newest.max(last_revision(batch.ok_or("the watch ended")??));
        }
    }
}

/// Returns `now` with the start times from `before` for outages that continue. Otherwise every change to one member
/// would make the controllers read all pods of every unreachable node again.
fn without_jitter(before: &Cluster, mut now: Cluster) -> Cluster {
    now.leader_started_at = before.leader_started_at.or(now.leader_started_at);

    let former = by_id(before);
    for member in &mut now.members {
        let Some(previous) = former.get(&*member.id) else { continue };

        keep_if_close(
            member.outage.as_mut().map(|outage| &mut outage.since),
            previous.outage.map(|outage| outage.since),
        );
        keep_if_close(member.ejection.pods_lost_at.as_mut(), previous.ejection.pods_lost_at);
    }
    now
}

fn keep_if_close(time: Option<&mut Timestamp>, previous: Option<Timestamp>) {
    if let (Some(time), Some(previous)) = (time, previous)
        && time.duration_since(previous).abs() <= OUTAGE_JITTER
    {
        *time = previous;
    }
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
    use controllers::view::Outage;

    use super::*;

    #[test]
    fn diff_contains_only_changed_members() {
        let member = |id: &str, name: &str| Member { id: id.into(), name: name.into(), ..Member::default() };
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
            let member = Member { id: "1".into(), name: "n".into(), outage, ..Member::default() };
            Cluster { members: vec![member], ..Cluster::default() }
        };
        let before = cluster(0, false);
        for (millis, reachable, changes) in [(3, false, 0), (-3, false, 0), (2000, false, 1), (3, true, 1)] {
            let now = without_jitter(&before, cluster(millis, reachable));
            assert_eq!(diff(&before, &now).members.len(), changes, "{millis} {reachable}");
        }
    }
}
