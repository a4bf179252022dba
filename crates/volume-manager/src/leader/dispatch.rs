//! Sends a task to its node, with the keys, the access to other members and the permit that it needs.

use apiserver::AuditAction;
use futures::future::{BoxFuture, select_all};
use net_cluster::{Endpoint, NodeId};
use node_base::audit::Auditor;
use node_base::handles::Members;
use node_base::handles::local_volumes::Access;
use pki::recovery_key::{self, RecoveryKeys};
use supervisor::{Error, Mailbox};
use volume_core::deletion::{Grounds, Permit};
use volume_core::ownership::Series;
use volume_core::settings::Settings;
use volume_core::{Assignment, Location, Part, Report, Task};

use crate::inventory::member_id;
use crate::node::TaskRunner;
use crate::wire::{GRANT, Grant, PartRef, RepositoryRef, TaskRequest, VOLUME_TASK};

/// Runs assignments. Dropping a future stops its task.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Dispatcher {
    pub members: Members,
    pub endpoint: Endpoint,
    pub recovery_keys: Mailbox<RecoveryKeys>,
    pub auditor: Auditor,
    /// Runs the tasks that are assigned to this node.
    pub task_runner: TaskRunner,
}

/// The access that a task has to members' disks. Dropping a future ends its grant, and a future ends with its grant.
#[derive(Default)]
struct Grants(Vec<BoxFuture<'static, ()>>);

impl Grants {
    /// Waits until a grant ends. The task cannot succeed after that.
    async fn lost(&mut self) {
        if self.0.is_empty() {
            return std::future::pending().await;
        }

        select_all(&mut self.0).await;
    }
}

impl Dispatcher {
    /// Runs a task on its node. If the task deletes data, it first gets the permit, which may take a query to the node
    /// or repository with the other copy.
    pub(super) async fn run(&self, assignment: &Assignment, settings: &Settings) -> Report {
        let permit = match &assignment.grounds {
            None => None,
            Some(Grounds::Ordered(order)) => Some(Permit::from(*order)),
            Some(Grounds::Redundant(witness)) => {
                let response =
                    self.send(&witness.query(assignment), settings, None).await.unwrap_or_else(Report::failed);
                match witness.confirm(&response) {
                    Ok(permit) => Some(permit),
                    Err(unconfirmed) => return unconfirmed.into(),
                }
            }
        };

        let report = self.send(assignment, settings, permit).await.unwrap_or_else(Report::failed);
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
            self.auditor.record_own(action).await;
        }
    }

    /// Sends a task to its node, and holds the grants that it needs until the report arrives.
    async fn send(
        &self,
        assignment: &Assignment,
        settings: &Settings,
        permit: Option<Permit>,
    ) -> Result<Report, Error> {
        let task = &assignment.task;
        let node = match &assignment.node {
            Some(name) => member_id(&self.members, name)?,
            None => self.members.local_id,
        };

        let mut parts = Vec::new();
        for part in &assignment.parts {
            parts.push(self.resolve(task, part, settings).await?);
        }
        let failed_receiver = |error: Error| Report { is_receiver_at_fault: true, ..Report::failed(error) };
        let mut grants = match self.grant(node, task, &parts).await {
            Ok(grants) => grants,
            Err(error) => return Ok(failed_receiver(error)),
        };

        // The pods are down during these tasks.
        let is_unthrottled = matches!(
            task,
            Task::Send { is_last: true, .. } | Task::Replicate { last_of: Some(_), .. } | Task::InstallDump(..)
        );
        let bytes_per_second = if is_unthrottled { 0 } else { settings.rate_limit };
        let request =
            TaskRequest { task: task.clone(), first: parts.remove(0), others: parts, permit, bytes_per_second };

        tokio::select! {
            report = self.call(node, request) => report,
            () = grants.lost() => Ok(failed_receiver("the other node or its disk stopped responding".into())),
        }
    }

    /// Lets `node` use the repositories and receivers of a task's parts.
    async fn grant(&self, node: NodeId, task: &Task, parts: &[PartRef]) -> Result<Grants, Error> {
        let mut grants = Grants::default();
        // One stream refreshes all replicas.
        let count = if matches!(task, Task::Replicate { .. }) { 1 } else { parts.len() };

        for part in &parts[..count] {
            let Some(peer) = part.peer else { continue };
            let Some(access) = access(task, part, parts) else { continue };
            let grant = Grant { member: node, access, automatic_bytes: part.subject.backup.automatic_bytes };
            if peer == self.members.local_id {
                grants.0.push(self.task_runner.grant(grant).await?);
            } else {
                let (sender, receiver) = GRANT.open(&self.endpoint, peer).await?;
                let sender = sender.send(&grant).await?;

                let (rejection, mut receiver) = receiver.receive().await?;
                if let Some(rejection) = rejection {
                    return Err(rejection.into());
                }
                grants.0.push(Box::pin(async move {
                    receiver.closed().await;
                    drop(sender);
                }));
            }
        }
        Ok(grants)
    }

    /// Adds what a node needs to use a part: the peer's member ID, and the repository's path, key and S3 settings.
    async fn resolve(&self, task: &Task, part: &Part, settings: &Settings) -> Result<PartRef, Error> {
        let mut resolved = PartRef { subject: part.subject.clone(), peer: None, repository: None };
        if let Task::Send { to, .. } | Task::Replicate { to, .. } = task {
            resolved.peer = Some(member_id(&self.members, to)?);
        }
        let Some(repository) = &part.repository else { return Ok(resolved) };

        let mut s3 = None;
        match &repository.location {
            Location::Peer(name) => resolved.peer = Some(member_id(&self.members, name)?),
            Location::S3(url) => {
                let configured = settings.s3.clone().filter(|s3| s3.url() == *url);
                s3 = Some(configured.ok_or("the backup's S3 location is no longer configured")?);
            }
        }

        let key = recovery_key::load_generation(&self.recovery_keys, Series::of(&repository.path).key).await?;
        let path = format!("{}/{}", key.cluster(), repository.path);
        resolved.repository = Some(RepositoryRef { path, key: key.for_repository(&repository.path)?, s3 });
        Ok(resolved)
    }

    async fn call(&self, node: NodeId, request: TaskRequest) -> Result<Report, Error> {
        if node == self.members.local_id {
            return Ok(self.task_runner.run(request).await);
        }

        let (sender, mut receiver) = VOLUME_TASK.open(&self.endpoint, node).await?;
        let _running = sender.send(&request).await?;
        Ok(receiver.receive().await?)
    }
}

/// Returns the access to a peer's disk that one of a task's `parts` needs, if any.
fn access(task: &Task, part: &PartRef, parts: &[PartRef]) -> Option<Access> {
    if let Task::Replicate { .. } = task {
        return Some(Access::Replicas(parts.iter().map(|part| part.subject.volume.clone()).collect()));
    }

    let volume = &part.subject.volume;
    if let Task::Send { operation, .. } = task {
        return Some(Access::Volume {
            handle: volume.handle.clone(),
            operation: *operation,
            is_limited: volume.is_limited,
        });
    }

    let is_writable = !matches!(task, Task::Restore(..) | Task::List | Task::Verify { is_read_only: true, .. });
    Some(Access::Repository { path: part.repository.as_ref()?.path.clone(), is_writable })
}
