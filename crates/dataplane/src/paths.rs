//! Queries the paths that pod traffic takes to other members.

use std::collections::BTreeMap;

use membership_core::NodeId;
use net_cluster::router::Path;
use net_pod::dataplane::{DataplaneCommand, Report};
use node_base::config::Config;

/// Returns the path of pod traffic to each member. It is empty if no data plane responds.
pub async fn pods(config: &Config) -> BTreeMap<NodeId, Path> {
    let query = async {
        let mut link = net_pod::dataplane::connect(&config.state_dir, crate::build()).await?;
        link.request(DataplaneCommand::ObserveRoutes).await
    };

    if config.pods
        && let Ok(Report::Routes(routes)) = query.await
    {
        return routes.into_iter().collect();
    }
    BTreeMap::new()
}
