//! Sends a task to its node, with the keys, the access to other members and the permit that it needs.

use std::sync::Arc;

use apiserver::AuditAction;
use futures::future::select_all;
use net_cluster::calls::{GRANT, VOLUME_TASK};
use net_cluster::{Dial, NodeId, Protocol};
use supervisor::Error;
use volume_plan::deletion::{Grounds, Permit};
use volume_plan::ownership::Series;
use volume_plan::settings::Settings;
use volume_plan::{Assignment, Location, Part, Report, Task};

use crate::context::Context;
use crate::context::local_volumes::Access;
use crate::pki::recovery_key;
use crate::volumes::inventory::member_id;
use crate::volumes::node;
use crate::volumes::wire::{self, Grant, PartRef, RepositoryRef, TaskRequest};

/// Runs assignments. Dropping a future stops its task.
pub(super) struct Dispatcher {
    pub(super) context: Arc<Context>,
    pub(super) settings: Settings,
}

impl Dispatcher {
    pub(super) async fn run(&self, assignment: &Assignment) -> Report {
        let permit = match &assignment.grounds {
            None => None,
            Some(Grounds::Ordered(order)) => Some(Permit::from(*order)),
            Some(Grounds::Redundant(witness)) => {
                let response = self.send(&witness.query(assignment), None).await.unwrap_or_else(Report::failed);
                match witness.confirm(&response) {
                    Ok(permit) => Some(permit),
                    Err(unconfirmed) => return unconfirmed.into(),
                }
            }
        };

        let report = self.send(assignment, permit).await.unwrap_or_else(Report::failed);
        self.audit(assignment, &report).await;
        report
    }

    /// Records a task that copies data to or from a repository, whether a schedule or a user asked for it.
    async fn audit(&self, assignment: &Assignment, report: &Report) {
        let verb = match assignment.task {
            Task::Backup { .. } => "create",
            Task::Restore(..) => "restore",
            _ => return,
        };

        for part in &assignment.parts {
            let volume = &part.subject.volume;
            let Some(repository) = &part.repository else { continue };
            let (Location::Peer(location) | Location::S3(location)) = &repository.location;

            let action = AuditAction::new(verb, "backups", &volume.claim)
                .in_namespace(&volume.namespace)
                .with("location", location)
                .with("repository", &repository.path)
                .with_success(report.error.is_none());
            crate::audit::record_own(&self.context, action).await;
        }
    }

    async fn send(&self, assignment: &Assignment, permit: Option<Permit>) -> Result<Report, Error> {
        let context = &self.context;
        let task = &assignment.task;
        let node = assignment.node.as_deref().map_or(Ok(context.id()), |name| self.member(name))?;

        let mut parts = Vec::new();
        for part in &assignment.parts {
            parts.push(self.resolve(task, part).await?);
        }

        // A grant lasts as long as its guard or stream, so the task cannot succeed once that has closed.
        let mut guards = Vec::new();
        let mut streams = Vec::new();
        for part in &parts {
            let Some((peer, access)) = part.peer.zip(access(task, part)) else { continue };
            if peer == context.id() {
                node::peer_store::prepare(context, &access).await?;
                guards.push(context.volumes.grant(node, access));
            } else {
                let mut stream = context.endpoint.open(peer, Protocol::Rpc, GRANT).await?;
                wire::send(&mut stream, &Grant { member: node, access }).await?;
                wire::receive::<()>(&mut stream).await?;
                streams.push(stream);
            }
        }

        // The pods are down during these tasks.
        let is_unthrottled = matches!(task, Task::Send { is_last: true, .. } | Task::InstallDump(..));
        let bytes_per_second = if is_unthrottled { 0 } else { self.settings.rate_limit };
        let request =
            TaskRequest { task: task.clone(), first: parts.remove(0), others: parts, permit, bytes_per_second };
        if streams.is_empty() {
            return call(context.clone(), node, request).await;
        }

        let mut closures = Vec::new();
        for stream in &mut streams {
            closures.push(Box::pin(stream.receive()));
        }
        tokio::select! {
            report = call(context.clone(), node, request) => report,
            _ = select_all(closures) => Err("the other node stopped responding".into()),
        }
    }

    async fn resolve(&self, task: &Task, part: &Part) -> Result<PartRef, Error> {
        let mut resolved = PartRef { subject: part.subject.clone(), peer: None, repository: None };
        if let Task::Send { to, .. } = task {
            resolved.peer = Some(self.member(to)?);
        }
        let Some(repository) = &part.repository else { return Ok(resolved) };

        let mut s3 = None;
        match &repository.location {
            Location::Peer(name) => resolved.peer = Some(self.member(name)?),
            Location::S3(url) => {
                let configured = self.settings.s3.clone().filter(|s3| s3.url() == *url);
                s3 = Some(configured.ok_or("the backup's S3 location is no longer configured")?);
            }
        }

        let key = recovery_key::load_generation(&self.context, Series::of(&repository.path).key).await?;
        let path = format!("{}/{}", key.cluster(), repository.path);
        resolved.repository = Some(RepositoryRef { path, key: key.for_repository(&repository.path)?, s3 });
        Ok(resolved)
    }

    fn member(&self, name: &str) -> Result<NodeId, Error> {
        member_id(&self.context, name).ok_or_else(|| format!("node {name} is not a member").into())
    }
}

fn access(task: &Task, part: &PartRef) -> Option<Access> {
    let volume = &part.subject.volume;
    if let Task::Send { operation, .. } = task {
        return Some(Access::Volume {
            handle: volume.handle.clone(),
            operation: *operation,
            is_limited: volume.is_limited,
        });
    }

    let is_writable = !matches!(task, Task::Restore(..) | Task::List);
    Some(Access::Repository { path: part.repository.as_ref()?.path.clone(), is_writable })
}

async fn call(context: Arc<Context>, node: NodeId, request: TaskRequest) -> Result<Report, Error> {
    if node == context.id() {
        return Ok(node::run(context, request).await);
    }

    let mut channel = context.endpoint.open(node, Protocol::Rpc, VOLUME_TASK).await?;
    wire::send(&mut channel, &request).await?;
    wire::receive(&mut channel).await
}
