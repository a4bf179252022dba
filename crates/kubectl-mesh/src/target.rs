//! Chooses where a cluster command goes: to the node on this machine, or to the cluster of a kubeconfig.

use std::path::{Path, PathBuf};
use std::time::Duration;

use admin_protocol::{NodeInfo, RESPONSE_TIMEOUT, Request};
use anyhow::{Context, Result, bail};
use bytes::Bytes;
use cli_common::text::printable;
use futures::stream::LocalBoxStream;
use kubeconfig_client::Server;
use serde::de::DeserializeOwned;

use crate::args::TargetArgs;
use crate::local::{self, Presence};
use crate::remote::Remote;

/// The frames that follow a response.
pub type Frames = LocalBoxStream<'static, Result<Bytes>>;

/// The receiver of a cluster command.
pub enum Target {
    /// The node with this data directory.
    Local(PathBuf),
    Remote(Box<Remote>),
}

impl Target {
    /// Returns the node in a data directory, for a command that acts only on this machine.
    pub(crate) fn local(data_dir: &Path) -> Self {
        Self::Local(data_dir.to_owned())
    }

    /// Chooses the target from the flags, or else the local node, or else the kubeconfig that kubectl would use.
    pub async fn select(args: &TargetArgs) -> Result<Self> {
        let Some(target) = Self::find(args).await? else {
            if let Some(explanation) = explain_absence(args.data_dir()) {
                bail!(explanation);
            }

            // The value is not printed, because some users set it to the file's contents, which include a key.
            let is_set = std::env::var_os("KUBECONFIG").is_some_and(|list| !list.is_empty());
            let searched = if is_set { "KUBECONFIG names no existing file" } else { "KUBECONFIG, ~/.kube/config" };

            if local::registered().is_none() {
                bail!(
                    "no kubeconfig was found ({searched}): pass --kubeconfig FILE. `mesh kubeconfig` on a node prints one"
                );
            }
            bail!(
                "mesh is not running on this machine, and no kubeconfig was found ({searched}): pass \
                 --kubeconfig FILE, or --data-dir DIR if a node runs outside {}",
                args.data_dir().display()
            );
        };
        Ok(target)
    }

    /// Like [`Self::select`], but returns `None` if there is neither a node nor a kubeconfig.
    pub async fn find(args: &TargetArgs) -> Result<Option<Self>> {
        let files = args.api.files();
        if args.api.is_given() {
            return Ok(Some(Self::Remote(Box::new(Remote::open(&files, args.api.context.as_deref())?))));
        }

        let local = Self::Local(args.data_dir().to_owned());
        if args.data_dir.is_some() {
            return Ok(Some(local));
        }

        let presence = match local::registered() {
            Some(node) => node.presence(args.data_dir()).await,
            None => Presence::Absent,
        };
        match presence {
            Presence::Running | Presence::Stopped => Ok(Some(local)),
            // The request fails, and its error names the missing permission.
            Presence::Inaccessible if files.is_empty() => Ok(Some(local)),
            Presence::Absent if files.is_empty() => Ok(None),
            Presence::Inaccessible | Presence::Absent => {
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
    pub fn require_chosen(&self) -> Result<()> {
        match self {
            Self::Local(_) => Ok(()),
            Self::Remote(remote) => remote.require_chosen(),
        }
    }

    /// Sends a request and returns its response.
    pub async fn call<T: DeserializeOwned>(&self, request: &Request) -> Result<T> {
        self.call_with_timeout(request, RESPONSE_TIMEOUT).await
    }

    /// Like [`Self::call`], with `limit` as the timeout.
    pub async fn call_with_timeout<T: DeserializeOwned>(&self, request: &Request, limit: Duration) -> Result<T> {
        // The transports are compiled once, and not for each type of response.
        let response = match self {
            Self::Local(data_dir) => local::require()?.call(data_dir, request, limit).await?,
            Self::Remote(remote) => Box::pin(remote.call(request, limit)).await?,
        };
        Ok(api_json::from_value(response)?)
    }

    /// Like [`Self::call`], but also returns the frames that follow the response.
    pub async fn stream<T: DeserializeOwned>(&self, request: &Request) -> Result<(T, Frames)> {
        let (response, frames) = match self {
            Self::Local(data_dir) => local::require()?.stream(data_dir, request).await?,
            Self::Remote(remote) => remote.stream(request).await?,
        };
        Ok((api_json::from_value(response)?, frames))
    }

    /// Returns a client of the Kubernetes API. A local node issues a certificate for it that lasts `ttl_seconds`.
    pub async fn api_server(&self, ttl_seconds: i64) -> Result<Server> {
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

fn explain_absence(data_dir: &Path) -> Option<String> {
    local::registered()?.explain_absence(data_dir)
}

/// Opens the current context, unless it belongs to another Kubernetes distribution.
async fn open_ambient(files: &[PathBuf]) -> Result<Remote> {
    let remote = Remote { is_ambient: true, ..Remote::open(files, None)? };
    remote.version().await?;

    eprintln!("{}", printable(&format!("Using context {:?} ({}).", remote.context, remote.server.url())));
    Ok(remote)
}
