//! Makes a drain wait while a pod's local volumes are copied, if their class requests a failover or a move.
//!
//! The eviction is rejected with 429, which `kubectl drain` retries. Once the copy is ready, the eviction passes,
//! and the leader keeps the stopped pod until the last changes have moved too. A pod that was already terminating cannot
//! be kept, so its eviction is rejected until the move is complete, and so is that of a replacement with its name.

use api::kinds::Kind;
use api::kinds::node::NODE;
use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::{POD, claim_name, is_terminal};
use api::kinds::read::{is_true, items, text};
use api::kinds::storage_class::{
    HOLD_MOVING, LOCAL, LOCAL_DRAIN_OBSTACLE, LOCAL_DRAINING, LOCAL_HOLD, LOCAL_MOVE_ON_DRAIN, LOCAL_NODE,
    LOCAL_REPLICA, STORAGE_CLASS,
};
use api::meta;
use api::status::Status;
use api_json::Value;
use api_views::{PersistentVolume, PersistentVolumeClaim};
use store::{Command, Guard, Op, RequestId, View};

use crate::object;
use crate::state::ServerState;
use crate::status::ApiError;

/// Keeps a pod of a cordoned node until its volumes have moved.
pub const VOLUME_MOVE_FINALIZER: &str = "local.mesh.dev/volume-move";

/// The parameter or annotation of a class whose volumes fail over, unless its value is `never`.
const FAILOVER_AFTER: &str = "local.mesh.dev/failover-after";

/// When a client should retry while a volume is being copied. By itself, a drain waits 5 s, and whatever the pods write
/// between the copy and the eviction is sent during their downtime.
const COPY_RETRY_SECONDS: u32 = 1;

/// Requests a move of the pod's volumes if the eviction must wait for one. Otherwise returns a warning for each
/// volume that stays on the drained node.
///
/// # Errors
/// 429 if it must wait.
pub(super) async fn check(
    shared: &ServerState,
    view: View,
    namespace: &str,
    name: &str,
    dry_run: bool,
) -> Result<Vec<String>, ApiError> {
    let Some(pod) = get(&view, &POD, namespace, name) else { return Ok(Vec::new()) };
    let local = local_volumes(&view, &pod);
    let Some(node) = drained_node(&view, &pod, &local).filter(|_| !may_stop(&pod, &local)) else {
        return Ok(Vec::new());
    };
    let node = node.as_str();

    // Deleting the pod is the way to leave a volume that cannot move, so its replacement must not take over the wait.
    let is_given_up = |volume: &Value| is_unscheduled(&pod) && meta::annotation(volume, LOCAL_DRAIN_OBSTACLE).is_some();
    let (volumes, staying): (Vec<Value>, Vec<Value>) =
        local.into_iter().partition(|volume| moves_on_drain(&view, volume) && !is_given_up(volume));
    let Some(first) = volumes.first() else {
        return Ok(staying.iter().map(|volume| stays_warning(volume, node)).collect());
    };

    let unmarked = volumes.iter().filter(|volume| !dry_run && meta::annotation(volume, LOCAL_DRAINING) != Some(node));
    let (guards, ops): (Vec<Guard>, Vec<Op>) = unmarked.filter_map(|volume| mark(&view, volume, node)).unzip();
    drop(view);
    if !ops.is_empty() {
        // If a volume has changed in the meantime, the client's next attempt marks it.
        shared.storage.propose(Command { request: RequestId(rand::random()), guards, ops }).await?;
    }

    let blocked = volumes.iter().find(|volume| meta::annotation(volume, LOCAL_DRAIN_OBSTACLE).is_some());
    // client-go retries without printing the message, which would delay the report of an obstacle.
    let retry_after = if blocked.is_some() { 0 } else { COPY_RETRY_SECONDS };
    Err(Status::too_many_requests(wait_message(blocked.unwrap_or(first), node), retry_after).into())
}

fn wait_message(volume: &Value, node: &str) -> String {
    let claim = text(volume, "/spec/claimRef/name");
    let waiting = format!("Cannot evict pod until the volume of claim {claim} is copied to another node");

    match meta::annotation(volume, LOCAL_DRAIN_OBSTACLE) {
        Some(obstacle) => format!(
            "{waiting}, which has failed: {obstacle}. To leave the volume on {node}, delete the pod instead of evicting it"
        ),
        None => format!("{waiting}; see the claim's events"),
    }
}

fn stays_warning(volume: &Value, node: &str) -> String {
    let claim = format!("{}/{}", text(volume, "/spec/claimRef/namespace"), text(volume, "/spec/claimRef/name"));
    format!(
        "the volume of claim {claim} stays on {node}, so its pods wait for that node; to move it, run `mesh volume move \
         {claim}`"
    )
}

/// Returns the write that asks the leader to move a volume away from a node.
fn mark(view: &View, volume: &Value, node: &str) -> Option<(Guard, Op)> {
    let record = view.get(&object::key(&PERSISTENT_VOLUME, "", meta::name(volume)))?;
    let mut marked = volume.clone();
    marked["metadata"]["annotations"][LOCAL_DRAINING] = node.into();
    Some((
        Guard::Unchanged(record.key.clone(), record.modified),
        object::put(&PERSISTENT_VOLUME, record.key.clone(), &marked),
    ))
}

fn get(view: &View, kind: &Kind, namespace: &str, name: &str) -> Option<Value> {
    view.get(&object::key(kind, namespace, name)).map(|record| object::decode(record))
}

/// Returns the volume that is bound to a claim. A claim can name any volume, including another namespace's, so the
/// volume must also refer to the claim.
fn bound_volume(view: &View, claim: &Value) -> Option<Value> {
    let volume = get(view, &PERSISTENT_VOLUME, "", PersistentVolumeClaim::of(claim).spec().volume_name())?;
    (PersistentVolume::of(&volume).spec().claim_ref().uid() == meta::uid(claim)).then_some(volume)
}

fn local_volumes(view: &View, pod: &Value) -> Vec<Value> {
    // A generic ephemeral volume is deleted with its pod.
    let volumes = items(pod, "/spec/volumes").iter().filter(|volume| volume.get("ephemeral").is_none());
    let claims = volumes
        .filter_map(|volume| get(view, &PERSISTENT_VOLUME_CLAIM, meta::namespace(pod), &claim_name(pod, volume)?));
    let mut bound: Vec<Value> = claims.filter_map(|claim| bound_volume(view, &claim)).collect();
    bound.retain(|volume| text(volume, "/spec/csi/driver") == LOCAL);
    bound
}

fn is_unscheduled(pod: &Value) -> bool {
    text(pod, "/spec/nodeName").is_empty()
}

/// Returns the node of a pod with local volumes, if it is cordoned.
///
/// A drain retries by name, so it reaches the unscheduled replacement of a StatefulSet's pod. That counts as a pod of its
/// volume's node.
fn drained_node(view: &View, pod: &Value, volumes: &[Value]) -> Option<String> {
    let volume = volumes.first()?;
    let first_node = text(volume, "/spec/nodeAffinity/required/nodeSelectorTerms/0/matchExpressions/0/values/0");
    let volume_node = meta::annotation(volume, LOCAL_NODE).unwrap_or(first_node);

    let node = if is_unscheduled(pod) { volume_node } else { text(pod, "/spec/nodeName") };
    is_true(&get(view, &NODE, "", node)?, "/spec/unschedulable").then(|| node.to_owned())
}

/// Returns whether an eviction can pass although the pod's volumes are still on the drained node.
fn may_stop(pod: &Value, volumes: &[Value]) -> bool {
    let is_terminating = meta::is_being_deleted(pod);
    if is_terminal(pod) && !is_terminating {
        return true;
    }

    // A hold means that the copy is done. The leader has then added its finalizer to each pod that could get one.
    let has_finalizer = meta::finalizers(pod).any(|finalizer| finalizer == VOLUME_MOVE_FINALIZER);
    let can_be_kept = has_finalizer || !(is_terminating || is_unscheduled(pod));
    let mut holds = volumes.iter().filter_map(|volume| meta::annotation(volume, LOCAL_HOLD));
    holds.any(|hold| hold != HOLD_MOVING || can_be_kept)
}

/// Returns whether a drain waits for a volume. The class counts even without a usable replica, because whatever keeps the
/// volume from moving usually takes its replica away too.
fn moves_on_drain(view: &View, volume: &Value) -> bool {
    if meta::annotation(volume, LOCAL_REPLICA).is_some() {
        return true;
    }
    let Some(class) = get(view, &STORAGE_CLASS, "", text(volume, "/spec/storageClassName")) else { return false };

    let setting = |key: &str| {
        let values = [meta::annotation(&class, key), class["parameters"][key].as_str()];
        values.into_iter().flatten().map(str::trim).find(|value| !value.is_empty())
    };
    let moves = setting(LOCAL_MOVE_ON_DRAIN).is_some_and(|value| value.eq_ignore_ascii_case("true"));
    let fails_over = setting(FAILOVER_AFTER).is_some_and(|value| !value.eq_ignore_ascii_case("never"));

    // The only node of a cluster could otherwise never be drained.
    let has_other_node = view.range(&object::prefix(&NODE, ""), None).nth(1).is_some();
    (moves || fails_over) && has_other_node
}
