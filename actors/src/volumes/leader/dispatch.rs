//! Sends a task to its node, with the key and the access to other members that it needs.

use std::sync::Arc;

use api::kinds::storage_class::LOCAL_LIMITED;
use api::meta;
use net_cluster::calls::{GRANT, VOLUME_TASK};
use net_cluster::{Dial, NodeId, Protocol};
use supervisor::Error;
use volume_plan::settings::S3;
use volume_plan::{Facts, Location, Report, Task};

use crate::context::Context;
use crate::context::local_volumes::Access;
use crate::pki::recovery_key;
use crate::volumes::inventory::Inventory;
use crate::volumes::node;
use crate::volumes::wire::{self, BackupOptions, Grant, RepositoryRef, TaskRequest, VolumeRef};

/// Returns the future that runs a task. An empty node name means this node. Dropping the future stops the task.
pub(super) fn prepare(
    context: &Arc<Context>,
    inventory: &Inventory<'_>,
    facts: &Facts<'_>,
    name: &str,
    (node, task): (&str, &Task),
) -> impl Future<Output = Report> + use<> {
    let (record, policy) = (&inventory.records[name].record, &facts.policy);
    let peer = match (task, task.location()) {
        (Task::Send { to, .. }, _) | (_, Some(Location::Peer(to))) => {
            Some(inventory.member(to).ok_or_else(|| format!("node {to} is not a member")))
        }
        (_, Some(s3)) if !facts.reaches(s3) => Some(Err("the backup's S3 location is no longer configured".to_owned())),
        _ => None,
    };
    let request = TaskRequest {
        task: task.clone(),
        volume: VolumeRef {
            handle: record.handle.clone(),
            namespace: record.namespace.clone(),
            claim: record.claim.clone(),
            capacity: facts.volume.as_ref().map_or(0, |volume| volume.capacity),
            is_limited: inventory
                .volumes
                .get(name)
                .is_some_and(|volume| meta::annotation(volume, LOCAL_LIMITED) == Some("true")),
            is_initialized: facts.volume.as_ref().is_none_or(|volume| volume.is_initialized),
        },
        peer: None,
        repository: None,
        backup: BackupOptions {
            time: facts.now,
            retention: policy.retention,
            pins: facts.pins.iter().map(|pin| pin.name.clone()).collect(),
            max_pause_millis: policy.max_pause_millis.unsigned_abs(),
            path: policy.path.clone(),
            is_failing: record
                .targets
                .iter()
                .any(|target| Some(&target.location) == task.location() && target.failure.is_some()),
        },
        // The pods are down during the last pass.
        bytes_per_second: if matches!(task, Task::Send { is_last: true, .. }) { 0 } else { facts.settings.rate_limit },
    };
    let repository = if let Task::Restore(_, origin) = task { &origin.repository } else { &record.repository };
    let repository = task.location().map(|location| {
        (repository.clone(), facts.settings.s3.clone().filter(|_| matches!(location, Location::S3(_))))
    });
    let (context, node) = (context.clone(), if node.is_empty() { Some(context.id()) } else { inventory.member(node) });
    async move {
        let running = async {
            let request = TaskRequest { peer: peer.transpose()?, ..request };
            run(context, node.ok_or("the node is not a member")?, request, repository).await
        };
        running.await.unwrap_or_else(|error| Report { error: Some(error.to_string()), ..Report::default() })
    }
}

async fn run(
    context: Arc<Context>,
    node: NodeId,
    mut request: TaskRequest,
    repository: Option<(String, Option<S3>)>,
) -> Result<Report, Error> {
    if let Some((name, s3)) = repository {
        let key = recovery_key::load(&context, false).await?;
        request.repository =
            Some(RepositoryRef { path: format!("{}/{name}", key.cluster()), key: key.for_repository(&name)?, s3 });
    }
    let access = match (&request.task, &request.repository) {
        (Task::Send { operation, .. }, _) => Some(Access::Volume {
            handle: request.volume.handle.clone(),
            operation: *operation,
            is_limited: request.volume.is_limited,
        }),
        (task, repository) => repository
            .as_ref()
            .map(|one| Access::Repository { path: one.path.clone(), is_writable: !matches!(task, Task::Restore(..)) }),
    };
    let Some((peer, access)) = request.peer.zip(access) else { return call(context, node, request).await };
    if peer == context.id() {
        node::peer_store::prepare(&context, &access).await?;
        let _granted = context.volumes.grant(node, access);
        return call(context, node, request).await;
    }
    // The grant lasts as long as this stream, so the task cannot succeed once the stream has closed.
    let mut grant = context.endpoint.open(peer, Protocol::Rpc, GRANT).await?;
    wire::send(&mut grant, &Grant { member: node, access }).await?;
    wire::receive::<()>(&mut grant).await?;
    tokio::select! {
        report = call(context, node, request) => report,
        _ = grant.receive() => Err("the other node stopped responding".into()),
    }
}

async fn call(context: Arc<Context>, node: NodeId, request: TaskRequest) -> Result<Report, Error> {
    if node == context.id() {
        return Ok(node::run(context, request).await);
    }
    let mut channel = context.endpoint.open(node, Protocol::Rpc, VOLUME_TASK).await?;
    wire::send(&mut channel, &request).await?;
    wire::receive(&mut channel).await
}
