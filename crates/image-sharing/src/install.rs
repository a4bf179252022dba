//! Puts an uploaded image on every node, so that a name that is used again refers to the new image everywhere. Only a
//! voter may request this. The runtime verifies each blob against its digest.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use container_runtime::pushed::is_pushed;
use container_runtime::{ContainerRuntime, Image};
use futures::{StreamExt, stream};
use net_cluster::rpc::Handlers;
use net_cluster::{NodeId, declare_calls};
use serde::{Deserialize, Serialize};
use supervisor::Error;
use tracing::info;

use super::Handles;
use super::pull;
use super::records::Platform;
use super::transfer::{self, Message};

/// How long a node may take to fetch and unpack an image. Allows 20 GiB at 20 MiB/s.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(1200);

/// Maximum nodes that fetch one image at once, so that the voters keep capacity for other work.
const INSTALLS_MAX: usize = 8;

/// How long a member may count as unreachable before a load gives up on it. One that has just joined does for a moment.
const REACHABLE_GRACE: Duration = Duration::from_secs(5);

declare_calls! {
    /// Makes the callee fetch an image from the voters, and store it under a name.
    INSTALL_IMAGE = Rpc 0x222 for Voters: Message<InstallRequest> => Message<InstallOutcome>;
}

/// An image and its name. Sent as JSON, like the record that has the same platforms.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct InstallRequest {
    pub(crate) reference: String,
    pub(crate) platforms: BTreeMap<String, Platform>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum InstallOutcome {
    Installed,
    /// The node runs no pods, or will pull the image when a pod needs it.
    NotNeeded,
    Failed(String),
}

/// What the nodes did with an image, as the API reports it.
#[derive(Debug, Default)]
pub(crate) struct InstallReport {
    pub(crate) updated: Vec<String>,
    pub(crate) failed: Vec<FailedNode>,
}

/// A node that may still have an older image under the name.
#[derive(Debug, Serialize)]
pub(crate) struct FailedNode {
    name: String,
    error: String,
}

/// The kubelet's records of how each image reached this node.
pub trait ImageRecords: Send + Sync {
    /// Records that a name now refers to this image. Blocking.
    ///
    /// # Errors
    /// Returns the I/O error.
    fn record_install(&self, image: &Image) -> io::Result<()>;
}

/// Stores the images that voters send to this node.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Installer {
    pub handles: Handles,
    pub runtime: Option<Arc<dyn ContainerRuntime>>,
    pub records: Arc<dyn ImageRecords>,
}

/// Serves the call that installs an image.
pub fn register(installer: Installer, handlers: &Handlers) {
    handlers.unary(INSTALL_IMAGE, installer, |installer, _, request| async move {
        Ok(installer.install(request).await.unwrap_or_else(|error| InstallOutcome::Failed(error.to_string())))
    });
}

impl Installer {
    async fn install(&self, request: InstallRequest) -> Result<InstallOutcome, Error> {
        let InstallRequest { reference, platforms } = request;
        let Some(runtime) = &self.runtime else { return Ok(InstallOutcome::NotNeeded) };

        // The voters keep a pushed image, so only a node's outdated copy matters.
        if is_pushed(&reference) && runtime.image(&reference).await?.is_none() {
            return Ok(InstallOutcome::NotNeeded);
        }

        let image = pull::fetch(&self.handles, &**runtime, &reference, platforms).await?;
        info!(image = reference, digest = image.digest, "image loaded");

        let records = self.records.clone();
        tokio::task::spawn_blocking(move || records.record_install(&image)).await??;
        Ok(InstallOutcome::Installed)
    }
}

/// Installs an image on every member, including this one. The blobs must be on a voter.
pub(crate) async fn on_all_members(handles: &Handles, request: &InstallRequest) -> Result<InstallReport, Error> {
    let feed = handles.members.feed.get().ok_or("the members are not known yet")?;
    let members: BTreeMap<String, NodeId> =
        feed.members.iter().map(|member| (member.name.clone(), member.id)).collect();

    let install = |(name, id): (String, NodeId)| async move { (name, on_member(handles, id, request).await) };
    let outcomes: BTreeMap<String, InstallOutcome> =
        stream::iter(members).map(install).buffer_unordered(INSTALLS_MAX).collect().await;

    let mut report = InstallReport::default();
    for (name, outcome) in outcomes {
        match outcome {
            InstallOutcome::Installed => report.updated.push(name),
            InstallOutcome::NotNeeded => {}
            InstallOutcome::Failed(error) => report.failed.push(FailedNode { name, error }),
        }
    }
    Ok(report)
}

async fn on_member(handles: &Handles, id: NodeId, request: &InstallRequest) -> InstallOutcome {
    if id != handles.members.local_id && !handles.members.liveness.becomes_reachable(id, REACHABLE_GRACE).await {
        return InstallOutcome::Failed("the node is unreachable".into());
    }

    let outcome = transfer::call(&handles.endpoint, id, INSTALL_IMAGE, request, INSTALL_TIMEOUT).await;
    outcome.unwrap_or_else(|error| InstallOutcome::Failed(error.to_string()))
}
