//! Records kube-state-metrics series in the monitoring history. Each node records its own pods. The leader records
//! everything else, including pods without a reachable node.
//!
//! Only the previous view is retained, and it shares unchanged data with the next one, so a round's cost is
//! proportional to the changes. Everything is rewritten once an hour and after a leader change, [`BATCH_SIZE`] objects
//! at a time.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};

use api::kinds::config_map::CONFIG_MAP;
use api::kinds::pod::{NODE_INDEX, POD};
use api::kinds::secret::SECRET;
use api::meta;
use api_json::Value;
use apiserver::object;
use kubelet::pods::pod_manager::PodManager;
use monitoring_state_metrics::{KINDS, KindMetrics};
use monitoring_tsdb::{Journal, Labels, SubjectUpdate};
use node_base::handles::{Members, Store};
use store::{Key, Record, View};
use supervisor::Error;

/// The labels that Prometheus adds when it scrapes kube-state-metrics. They are the same on every node, so a series
/// continues after a leader change.
const TARGET_LABELS: [(&str, &str); 2] = [("instance", "cluster"), ("job", "kube-state-metrics")];

/// Objects converted per write, which is a few hundred kilobytes.
const BATCH_SIZE: usize = 500;

/// The kinds that the leader records, by key prefix. ConfigMaps and Secrets are excluded because their metrics say
/// little and their names are sensitive. Pods are recorded by their nodes.
static LEADER_KINDS: LazyLock<Vec<(Key, &KindMetrics)>> = LazyLock::new(|| {
    let excluded = [&POD, &CONFIG_MAP, &SECRET];
    let included = KINDS.iter().filter(|metrics| !excluded.iter().any(|kind| metrics.kind.is(kind)));
    included.map(|metrics| (object::prefix(metrics.kind, ""), metrics)).collect()
});

/// The metric definitions for pods.
static PODS: LazyLock<Option<&KindMetrics>> = LazyLock::new(|| KINDS.iter().find(|metrics| metrics.kind.is(&POD)));

/// The objects that this node is responsible for at one moment.
#[derive(Debug, Default)]
pub(super) struct Objects {
    /// This node's pods, by UID.
    pods: BTreeMap<String, Arc<Value>>,
    /// On the leader: pods that are unscheduled or whose node is unreachable.
    lost: BTreeMap<Key, Arc<Record>>,
    /// On the leader: all objects.
    rest: Option<View>,
}

impl Objects {
    /// Takes a snapshot of the current objects.
    pub(super) async fn now(store: &Store, members: &Members, pods: &PodManager) -> Result<Self, Error> {
        let pods = pods.list().into_iter().map(|pod| (meta::uid(&pod).to_owned(), pod)).collect();
        if store.leading().is_none() {
            return Ok(Self { pods, ..Self::default() });
        }

        let view = store.view().await?;
        let peers = members.peers.load();
        let is_unreachable = |peer: &&Arc<net_cluster::Peer>| {
            peer.id != members.local_id && members.liveness.unreachable_for(peer.id).is_some()
        };
        let unreachable = peers.iter().filter(is_unreachable).map(|peer| peer.name.as_str());
        Ok(Self { pods, ..Self::for_leader(view, unreachable) })
    }

    /// Returns the leader's share, given the names of the unreachable nodes.
    fn for_leader<'a>(view: View, unreachable: impl Iterator<Item = &'a str>) -> Self {
        // Unscheduled pods are indexed under the empty name.
        let nodes = unreachable.chain([""]);
        let lost = nodes.flat_map(|node| view.by_index(NODE_INDEX, node)).map(|pod| (pod.key.clone(), pod.clone()));
        Self { lost: lost.collect(), pods: BTreeMap::new(), rest: Some(view) }
    }

    /// Returns the metrics of the objects that changed since `before`, or of all objects if it is `None`.
    fn since<'a>(&'a self, before: Option<&'a Self>) -> impl Iterator<Item = SubjectUpdate> + 'a {
        let pods = changed(before.map(|before| &before.pods), &self.pods)
            .map(|(uid, pod)| object_metrics(uid, *PODS, pod.map(Arc::as_ref)));
        let lost = changed(before.map(|before| &before.lost), &self.lost)
            .map(|(key, pod)| object_metrics(key, *PODS, pod.map(|pod| object::served(&POD, pod)).as_ref()));

        let previous_view = before.and_then(|before| before.rest.as_ref());
        let rest: Box<dyn Iterator<Item = SubjectUpdate>> = match (previous_view, &self.rest) {
            (Some(previous), Some(view)) => Box::new(changed_leader_objects(previous, view)),
            (None, Some(view)) => Box::new(all_leader_objects(view)),
            (_, None) => Box::new(std::iter::empty()),
        };

        pods.chain(lost).chain(rest)
    }
}

/// Returns the metrics of every object of the [`LEADER_KINDS`].
fn all_leader_objects(view: &View) -> impl Iterator<Item = SubjectUpdate> {
    LEADER_KINDS.iter().flat_map(|(prefix, metrics)| {
        view.range(prefix, None).map(|record| {
            let object = object::served(metrics.kind, record);
            object_metrics(&record.key, Some(metrics), Some(&object))
        })
    })
}

/// Like [`all_leader_objects`], for the objects that differ between two views.
fn changed_leader_objects<'a>(previous: &'a View, view: &'a View) -> impl Iterator<Item = SubjectUpdate> {
    view.changes(previous).filter_map(|(old, new)| {
        let key = &new.or(old)?.key;
        let (_, metrics) = LEADER_KINDS.iter().find(|(prefix, _)| key.starts_with(&**prefix))?;

        let object = new.map(|record| object::served(metrics.kind, record));
        Some(object_metrics(key, Some(metrics), object.as_ref()))
    })
}

/// Returns the keys that were added, changed or removed.
fn changed<'a, K: Ord, V: PartialEq>(
    before: Option<&'a BTreeMap<K, V>>,
    now: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>)> {
    let is_new = move |(key, value): &(&K, &V)| before.and_then(|before| before.get(key)) != Some(value);
    let gone = before.into_iter().flatten().filter(|(key, _)| !now.contains_key(key)).map(|(key, _)| (key, None));
    gone.chain(now.iter().filter(is_new).map(|(key, value)| (key, Some(value))))
}

/// Returns an object's metrics, which are empty if it was deleted.
fn object_metrics(subject: &str, metrics: Option<&KindMetrics>, object: Option<&Value>) -> SubjectUpdate {
    let mut samples = Vec::new();

    if let Some((metrics, object)) = metrics.zip(object) {
        let names: Vec<&str> = metrics.families().map(|family| family.name).collect();
        metrics.collect(object, |index, labels, value| {
            let non_empty = labels.iter().copied().filter(|(_, value)| !value.is_empty());
            let pairs = TARGET_LABELS.into_iter().chain([("__name__", names[index])]).chain(non_empty);

            let mut labels: Labels = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
            labels.sort();
            samples.push((labels, value));
        });
    }

    SubjectUpdate { subject: subject.to_owned(), samples }
}

/// Writes object metrics to the journal.
#[derive(Debug)]
pub(super) struct ObjectRecorder {
    journal: Journal,
    /// The last recorded snapshot.
    last: Option<Objects>,
}

impl ObjectRecorder {
    /// Creates a recorder that writes next to the other metrics in the given directory.
    pub(super) fn new(dir: PathBuf) -> Self {
        Self { journal: Journal::new(dir), last: None }
    }

    /// Records the state from time `at` on, and returns the number of objects written.
    ///
    /// # Errors
    /// Fails on an I/O error. The next call then rewrites everything.
    pub(super) fn record(&mut self, at: i64, now: Objects) -> std::io::Result<usize> {
        let leads = now.rest.is_some();
        // After a leader change, start over so that series now recorded by another node end here.
        let before = self.last.take().filter(|last| last.rest.is_some() == leads && !self.journal.needs_snapshot(at));

        let mut changes = now.since(before.as_ref()).peekable();
        let mut starts_snapshot = before.is_none();
        let mut count = 0;

        // A snapshot is written even if it is empty.
        while starts_snapshot || changes.peek().is_some() {
            let batch: Vec<SubjectUpdate> = changes.by_ref().take(BATCH_SIZE).collect();
            count += batch.len();
            self.journal.append(at, starts_snapshot, &batch)?;
            starts_snapshot = false;
        }

        drop(changes);
        self.last = Some(now);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use api::kinds::Kind;
    use api::kinds::service::SERVICE;
    use api_json::json;
    use store::{Command, Entry, Op, RequestId, State};

    use super::*;

    fn write(state: &mut State, ops: Vec<Op>) {
        let index = state.applied().index + 1;
        state.apply(Entry { index, term: 1 }, &Command { request: RequestId(index.into()), guards: vec![], ops });
    }

    fn put(kind: &'static Kind, name: &str, spec: Value) -> Op {
        let object = json!({ "apiVersion": "v1", "kind": kind.kind(), "metadata": { "name": name, "namespace": "d" }, "spec": spec });
        object::put(kind, object::key(kind, "d", name), &object)
    }

    #[test]
    fn round_reads_only_changed_objects() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut state = State::default();
        let mut recorder = ObjectRecorder::new(dir.path().to_owned());
        let service = |at: usize, kind: &str| put(&SERVICE, &format!("s{at}"), json!({ "type": kind }));
        write(&mut state, (0..20_000).map(|at| service(at, "ClusterIP")).collect());
        let mut round = |state: &State, at, unreachable: &[&str]| {
            recorder.record(at, Objects::for_leader(state.view(), unreachable.iter().copied())).expect("records")
        };
        assert_eq!(round(&state, 0, &[]), 20_000, "no limit applies");
        assert_eq!(round(&state, 30_000, &[]), 0, "idle");
        write(&mut state, vec![service(7, "NodePort"), Op::Delete(object::key(&SERVICE, "d", "s9"))]);
        write(
            &mut state,
            vec![put(&SECRET, "x", json!({})), put(&POD, "a", json!({ "nodeName": "n" })), put(&POD, "b", json!({}))],
        );
        assert_eq!(round(&state, 60_000, &[]), 3, "two Services and the pod without a node");
        assert_eq!(round(&state, 90_000, &["n"]), 1, "its node became unreachable");
        assert_eq!(round(&state, 120_000, &[]), 1, "its node is reachable again");
        assert_eq!(round(&state, 3_600_000, &[]), 20_000, "each hour starts with all objects");
        let follows = recorder.record(3_630_000, Objects::default()).expect("records");
        assert_eq!(
            (follows, recorder.last.is_some_and(|last| last.rest.is_none())),
            (0, true),
            "another node is the leader"
        );
    }
}
