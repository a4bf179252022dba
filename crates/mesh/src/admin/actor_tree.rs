//! Collects the supervision trees of both processes for `mesh status --actors`.

use std::path::Path;
use std::time::Duration;

use actors::Node;
use admin_protocol::status::ActorTree;
use anyhow::{Context, Result, bail};
use net_pod::dataplane::{DataplaneCommand, Report};
use supervisor::Observation;

/// A stuck data plane must not hide the actors of the control process.
const DATAPLANE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn of(node: &Node) -> ActorTree {
    let mut tree = ActorTree { control: node.observe().await, ..ActorTree::default() };
    if !node.local.config.pods {
        return tree;
    }

    match tokio::time::timeout(DATAPLANE_TIMEOUT, query_dataplane(&node.local.config.state_dir)).await {
        Ok(Ok(actors)) => tree.dataplane = actors,
        Ok(Err(error)) => tree.dataplane_error = Some(crate::telemetry::chain(&error)),
        Err(_) => tree.dataplane_error = Some(format!("no response within {DATAPLANE_TIMEOUT:?}")),
    }
    tree
}

async fn query_dataplane(state_dir: &Path) -> Result<Vec<Observation>> {
    let mut link = net_pod::dataplane::connect(state_dir, dataplane::build()).await?;

    let response = link.request(DataplaneCommand::ObserveActors).await;
    match response.with_context(|| format!("the data plane of build {} did not list its actors", link.build))? {
        Report::Actors(json) => Ok(serde_json::from_slice(&json)?),
        _ => bail!("unexpected response"),
    }
}

#[cfg(test)]
mod tests {
    use net_pod::dataplane::DataplaneListener;

    use super::*;

    #[tokio::test]
    async fn failing_data_plane_is_reported_by_its_build() {
        let dir = tempfile::tempdir().unwrap();
        let listener = DataplaneListener::open(dir.path()).unwrap();
        let failing_data_plane = async {
            let (mut commands, _reports) = listener.accept().await.unwrap().handshake("0.3.0").await.unwrap();
            commands.next().await.unwrap();
        };

        let (result, ()) = tokio::join!(query_dataplane(dir.path()), failing_data_plane);
        assert_eq!(result.unwrap_err().to_string(), "the data plane of build 0.3.0 did not list its actors");
    }
}
