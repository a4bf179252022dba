//! Carries out and audits an authorized admin request, however it arrived.

use std::time::Duration;

use actors::Node;
use admin_protocol::members::{DiskContents, RemovedMember};
use admin_protocol::{AdminResponse, Down, NodeInfo, Request};
use anyhow::{Result, anyhow};
use api_json::{Value, json};
use cluster_backup::backup::Backup;
use membership::upgrade;
use net_cluster::Channel;
use node_base::handles::problems::WorkloadStatus;
use node_base::secrets::KubeconfigUser;

use super::caller::Caller;
use super::leave::{Departure, leave};
use super::secrets::voter_secrets;
use super::{
    audit, backup, credentials, images, issuance, paths, ping, pod_ranges, raft, revocation, status, tokens, volumes,
};
use crate::telemetry::chain;
use admin_protocol::access::{Access, Effect};

/// The longest wait for a ping's reply that a client can request. The wait occupies a thread.
const PING_TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// The outcome of a request.
pub(super) struct Reply {
    pub(super) response: AdminResponse,
    /// The backup that follows the response.
    pub(super) archive: Option<Backup>,
}

impl Reply {
    pub(super) fn failure(error: &anyhow::Error) -> Self {
        Self { response: Err(chain(error)), archive: None }
    }

    pub(super) async fn send(self, channel: &mut Channel) -> Result<()> {
        channel.send(&serde_json::to_vec(&self.response)?).await?;
        if let Some(archive) = self.archive {
            backup::send(archive, channel).await?;
        }

        Ok(channel.finish().await?)
    }
}

/// Handles a request, and audits it before the client receives anything.
pub(super) async fn execute(node: &Node, request: &Request, caller: &Caller) -> Reply {
    let mut archive = None;
    let outcome = Box::pin(handle_while_valid(node, request, caller, &mut archive)).await;
    // A caller whose credential ended during the request must not receive the backup.
    let archive = archive.filter(|_| outcome.is_ok());

    if let Some(action) = audit::describe(request, outcome.as_ref().unwrap_or(&Value::Null), &node.local.name) {
        let action = caller.attribute(action).with_success(outcome.is_ok());
        match request {
            Request::UnfenceVolume { .. } => node.auditor.record_on_any_node(action).await,
            _ => node.auditor.record(action).await,
        }
    }

    Reply { response: outcome.map_err(|error| chain(&error)), archive }
}

/// Like [`handle`], but a request that needs an administrator or opens a dashboard session fails if its credential has
/// ended in the meantime.
async fn handle_while_valid(
    node: &Node,
    request: &Request,
    caller: &Caller,
    archive: &mut Option<Backup>,
) -> Result<Value> {
    let opens_session = matches!(request, Request::Ui { .. });
    let guarded =
        Access::of(request).through_api().filter(|(operation, _)| operation.needs_administrator || opens_session);
    if guarded.is_some() {
        issuance::confirm_caller(node, caller).await?;
    }

    let response = handle(node, request.clone(), caller, archive).await?;

    // A new credential is on record by now. A concurrent revocation therefore either finds it, or is seen here.
    if let Some((_, Effect::Adds)) = guarded {
        issuance::confirm_caller(node, caller).await?;
    }
    Ok(response)
}

/// Returns the response. Sets `archive` if a backup follows it.
async fn handle(node: &Node, request: Request, caller: &Caller, archive: &mut Option<Backup>) -> Result<Value> {
    match request {
        Request::Status { wait_seconds } => Ok(api_json::to_value(status::of(node, wait_seconds).await?)?),
        Request::CreateToken { ttl_seconds, once } => tokens::create(node, caller, ttl_seconds, once, false).await,
        Request::CreateWorkerToken { ttl_seconds, once } => tokens::create(node, caller, ttl_seconds, once, true).await,
        Request::ProbeApi { only_here } => Ok(json!(status::probe_api(node, only_here).await)),
        Request::ProbePaths => Ok(json!(paths::probe(node).await)),
        Request::Problems => Ok(json!(*health::problems(&node.scanner).await)),
        Request::Applications => Ok(api_json::to_value(node.applications.failing().await)?),
        Request::Actors => Ok(json!(super::actor_tree::of(node).await)),
        Request::NodeInfo => Ok(api_json::to_value(NodeInfo {
            version: apiserver::version::GIT_VERSION.to_owned(),
            api_url: credentials::api_url(node, None),
        })?),
        Request::CertificateNames => credentials::certificate_names(node).await,
        Request::ListTokens => tokens::list(node).await,
        Request::RevokeToken { id } => tokens::revoke(node, &id).await,
        Request::PodRanges => pod_ranges::list(node).await,
        Request::AddPodRange { range, node_prefix } => pod_ranges::add(node, range, node_prefix).await,
        Request::Kubeconfig { server } => {
            issuance::kubeconfig(node, caller, server, KubeconfigUser::administrator()).await
        }
        Request::KubeconfigFor { server, user, groups, ttl_seconds } => {
            issuance::kubeconfig(node, caller, server, credentials::holder(user, groups, ttl_seconds)?).await
        }
        Request::Ui { server, ttl_seconds } => credentials::dashboard(node, caller, server, ttl_seconds).await,
        Request::RevokeUser { user, issued } => revocation::user(node, &user, issued).await,
        Request::RevokeCertificate { certificate, issued } => revocation::certificate(node, &certificate, issued).await,
        Request::RotateNow => credentials::rotate_now(node, caller).await,
        Request::BeginRotation => credentials::begin(node).await,
        Request::Rotation => credentials::rotation_blockers(node).await,
        Request::FinishRotation { force } => credentials::finish(node, force).await,
        Request::Remove { node: member, force } => {
            voter_secrets(node).await?;
            let removed = node.remover().remove(&member, force).await?;
            Ok(api_json::to_value(describe_removed(&removed))?)
        }
        Request::Leave => leave(node, false).await,
        Request::LeaveDeletingVolumes => leave(node, true).await,
        Request::Evacuate { request, options } => {
            // The node must be able to leave before its volumes are moved.
            Departure::plan(node).await?;
            volumes::evacuate(node, request, options).await
        }
        Request::ListVolumes => volumes::list(node).await,
        Request::AdoptData(adoption) => volumes::adopt_data(node, &adoption).await,
        Request::AdoptReportedData(adoption) => volumes::adopt_reported_data(node, adoption).await,
        Request::AdoptBackups => volumes::adopt_backups(node).await,
        Request::Volumes(selector, action) => volumes::handle(node, &selector, &action).await,
        Request::UnfenceVolume { namespace, name } => volumes::unfence(node, namespace, name).await,
        Request::RecoveryKey => volumes::recovery_key(node).await,
        Request::BackupKey(request) => super::backup_key::handle(node, request).await,
        Request::Drain { options } => {
            // The node must be able to leave before its pods are evicted.
            Departure::plan(node).await?;
            Ok(api_json::to_value(node.drain(options).await?)?)
        }
        Request::DrainMember { node: member, options } => {
            Ok(api_json::to_value(upgrade::drain(&node.api, &node.endpoint, member, options).await?)?)
        }
        Request::Uncordon { node: member } => Ok(upgrade::uncordon(&node.api, &member).await?),
        Request::Members => {
            Ok(api_json::to_value(upgrade::members(&node.api, &node.store, &node.members, &node.endpoint).await?)?)
        }
        Request::Down => {
            let state_dir = std::path::absolute(&node.local.config.state_dir)?;
            let down = Down { name: node.local.name.clone(), pid: std::process::id(), state_dir };
            Ok(api_json::to_value(down)?)
        }
        Request::Backup => {
            let (response, backup) = backup::take(node).await?;
            *archive = Some(backup);
            Ok(response)
        }
        Request::Ping { node: member, limit_millis } => {
            let limit = Duration::from_millis(limit_millis).min(PING_TIMEOUT_MAX);
            Ok(api_json::to_value(ping::ping(node, &member, limit).await?)?)
        }
        Request::Inspect { from, to, protocol } => {
            let inspected =
                diagnosis::inspect::inspect(&node.client(), &node.applications, &node.routes, &from, &to, &protocol)
                    .await;
            Ok(api_json::to_value(inspected.map_err(|error| anyhow!("{error}"))?)?)
        }
        Request::ImportImages { path } => images::import(node, &path).await,
        Request::ListImages => images::list(node).await,
        Request::Check => Ok(api_json::to_value(crate::check::gather::gather(node).await?)?),
        Request::RemoveImage { reference } => images::remove(node, &reference).await,
        Request::MoveLeader { node: member } => {
            voter_secrets(node).await?;
            Ok(api_json::to_value(raft::move_leader(node, member.as_deref()).await?)?)
        }
        Request::Snapshot => Ok(api_json::to_value(raft::snapshot(node).await?)?),
    }
}

fn describe_removed(member: &membership_core::Member) -> RemovedMember {
    RemovedMember {
        name: member.name.clone(),
        id: member.id.to_string(),
        holds: DiskContents::of(member.role, member.voter),
    }
}
