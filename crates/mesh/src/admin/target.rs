//! Chooses where a cluster command goes: to the node on this machine, or to the cluster of a kubeconfig.

use std::path::{Path, PathBuf};
use std::time::Duration;

use admin_protocol::{NodeInfo, Request};
use anyhow::{Context, Result, bail};
use cli_common::text::printable;
use kubeconfig_client::Server;
use net_cluster::Channel;
use node_base::data_dir::state::MachineState;
use node_base::data_dir::waiting;
use serde::de::DeserializeOwned;

use super::remote::Remote;
use crate::cli::target::TargetArgs;

/// The receiver of a cluster command.
pub(crate) enum Target {
    /// The node with this data directory.
    Local(PathBuf),
    Remote(Box<Remote>),
}

/// What this user can see of a node on this machine.
#[derive(Clone, Copy, Debug)]
enum LocalNode {
    /// A node is running, or a member is stopped. A command must not go to another cluster while the node restarts.
    Present,
    /// The data directory belongs to another user.
    Inaccessible,
    Absent,
}

impl LocalNode {
    async fn find(data_dir: &Path) -> Self {
        match admin_socket::running(data_dir).await {
            Ok(false) if waiting::reason(data_dir).is_some() => Self::Present,
            Ok(false) if !MachineState::read(data_dir).is_ok_and(|state| state.has_node()) => Self::Absent,
            Ok(_) => Self::Present,
            Err(_) => Self::Inaccessible,
        }
    }
}

impl Target {
    /// Chooses the target from the flags, or else the local node, or else the kubeconfig that kubectl would use.
    pub(crate) async fn select(args: &TargetArgs) -> Result<Self> {
        let Some(target) = Self::find(args).await? else {
            if let Some(explanation) = explain_absence(args.data_dir()) {
                bail!(explanation);
            }

            // The value is not printed, because some users set it to the file's contents, which include a key.
            let is_set = std::env::var_os("KUBECONFIG").is_some_and(|list| !list.is_empty());
            let searched = if is_set { "KUBECONFIG names no existing file" } else { "KUBECONFIG, ~/.kube/config" };

            bail!(
                "mesh is not running on this machine, and no kubeconfig was found ({searched}): pass \
                 --kubeconfig FILE, or --data-dir DIR if a node runs outside {}",
                args.data_dir().display()
            );
        };
        Ok(target)
    }

    /// Like [`Self::select`], but returns `None` if there is neither a node nor a kubeconfig.
    pub(crate) async fn find(args: &TargetArgs) -> Result<Option<Self>> {
        let files = args.api.files();
        if args.api.is_given() {
            return Ok(Some(Self::Remote(Box::new(Remote::open(&files, args.api.context.as_deref())?))));
        }

        let local = Self::Local(args.data_dir().to_owned());
        if args.data_dir.is_some() {
            return Ok(Some(local));
        }

        match LocalNode::find(args.data_dir()).await {
            LocalNode::Present => Ok(Some(local)),
            // The request fails, and its error names the missing permission.
            LocalNode::Inaccessible if files.is_empty() => Ok(Some(local)),
            LocalNode::Absent if files.is_empty() => Ok(None),
            LocalNode::Inaccessible | LocalNode::Absent => {
                let remote = open_ambient(&files).await.with_context(|| match explain_absence(args.data_dir()) {
                    // The kubeconfig of a former node usually names that node.
                    Some(explanation) => format!("{explanation}\nthe current kubeconfig context does not work either"),
                    None => "cannot use the current kubeconfig context".to_owned(),
                })?;
                Ok(Some(Self::Remote(Box::new(remote))))
            }
        }
    }

    /// Fails if only the environment chose the cluster. [`Self::call`] checks this for each disruptive request.
    pub(crate) fn require_chosen(&self) -> Result<()> {
        match self {
            Self::Local(_) => Ok(()),
            Self::Remote(remote) => remote.require_chosen(),
        }
    }

    /// Sends a request and returns its response.
    pub(crate) async fn call<T: DeserializeOwned>(&self, request: &Request) -> Result<T> {
        self.call_with_timeout(request, admin_protocol::RESPONSE_TIMEOUT).await
    }

    /// Like [`Self::call`], with `limit` as the timeout.
    pub(crate) async fn call_with_timeout<T: DeserializeOwned>(&self, request: &Request, limit: Duration) -> Result<T> {
        // The transports are compiled once, and not for each type of response.
        let response = match self {
            Self::Local(data_dir) => admin_socket::call_with_timeout(data_dir, request, limit).await?,
            Self::Remote(remote) => Box::pin(remote.call(request, limit)).await?,
        };
        Ok(api_json::from_value(response)?)
    }

    /// Like [`Self::call`], but also returns the channel, for frames that follow the response.
    pub(crate) async fn stream<T: DeserializeOwned>(&self, request: &Request) -> Result<(T, Channel)> {
        match self {
            Self::Local(data_dir) => admin_socket::stream(data_dir, request).await,
            Self::Remote(remote) => remote.stream(request).await,
        }
    }

    /// Returns a client of the Kubernetes API. A local node issues a certificate for it that lasts `ttl_seconds`.
    pub(crate) async fn api_server(&self, ttl_seconds: i64) -> Result<Server> {
        if let Self::Remote(remote) = self {
            return Ok(remote.server.clone());
        }

        // The stable address may not work from here.
        let server = Some(self.call::<NodeInfo>(&Request::NodeInfo).await?.api_url);
        let request = Request::KubeconfigFor { server, user: None, groups: Vec::new(), ttl_seconds: Some(ttl_seconds) };

        let text: String = self.call(&request).await?;
        Ok(Server::of(&kubeconfig_client::parse(&text)?, None)?.without_proxy())
    }
}

/// Returns why no node is running, if the data directory has had one.
fn explain_absence(data_dir: &Path) -> Option<String> {
    match MachineState::read(data_dir).ok()? {
        MachineState::New | MachineState::Uninstalled => None,
        state => Some(format!("mesh is not running: {}", state.explain(data_dir))),
    }
}

/// Opens the current context, unless it belongs to another Kubernetes distribution.
async fn open_ambient(files: &[PathBuf]) -> Result<Remote> {
    let remote = Remote { is_ambient: true, ..Remote::open(files, None)? };
    remote.version().await?;

    eprintln!("{}", printable(&format!("Using context {:?} ({}).", remote.context, remote.server.url())));
    Ok(remote)
}
