//! `mesh version`: prints the release of this binary, and of the node that serves its commands.

use admin_protocol::{NodeInfo, Request};
use anyhow::{Context, Result};
use api_version::GIT_VERSION;
use cli_common::text::printable;
use serde::Serialize;

use crate::args::ClusterArgs;
use crate::local::{self, Presence};
use crate::remote::RELEASE_MARK;
use crate::target::Target;

#[derive(Serialize)]
struct Versions<'a> {
    client: Version,
    server: Option<&'a Version>,
}

#[derive(Serialize)]
struct Version {
    release: String,
    kubernetes: String,
}

impl Version {
    fn parse(git_version: &str) -> Self {
        let (kubernetes, release) = git_version.split_once(RELEASE_MARK).unwrap_or((git_version, "unknown"));
        Self { release: release.to_owned(), kubernetes: kubernetes.to_owned() }
    }

    fn line(&self, label: &str) -> String {
        printable(&format!("{label}  mesh {}, Kubernetes {}", self.release, self.kubernetes))
    }
}

/// Prints the versions. As in kubectl, an unreachable server fails the command after the client's version is printed.
pub(crate) async fn run(is_client_only: bool, args: &ClusterArgs) -> Result<()> {
    let server = if is_client_only { Ok(None) } else { server_version(args).await };
    let versions =
        Versions { client: Version::parse(GIT_VERSION), server: server.as_ref().ok().and_then(Option::as_ref) };

    let mut lines = vec![versions.client.line("Client")];
    lines.extend(versions.server.map(|version| version.line("Server")));
    args.output.print(&versions, lines.join("\n"))?;

    server.map(drop)
}

/// Returns the version of the node or cluster that serves commands, or `None` if there is neither.
async fn server_version(args: &ClusterArgs) -> Result<Option<Version>> {
    // `mesh` may be about to create the first cluster. The plugin is of no use without a kubeconfig.
    let target = match local::registered() {
        Some(_) => Target::find(&args.at).await?,
        None => Some(Target::select(&args.at).await?),
    };

    let git_version = match target {
        None => return Ok(None),
        Some(Target::Remote(remote)) => remote.version().await?,
        Some(Target::Local(data_dir)) => {
            let target = Target::Local(data_dir.clone());
            let mut response = target.call::<NodeInfo>(&Request::NodeInfo).await;
            if response.is_err() && local::require()?.presence(&data_dir).await == Presence::Running {
                response = response.ok().context("the node did not report its version; it may run 0.2.0 or earlier");
            }
            response?.version
        }
    };

    Ok(Some(Version::parse(&git_version)))
}
