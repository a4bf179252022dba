//! One member's part of the network map, and the call that carries it. **Stable wire format.** It holds no text, so
//! a member cannot write into the map.

use std::time::Duration;

use futures::future::join_all;
use membership::ping;
use membership_core::NodeId;
use net_cluster::router::{Path, Via};
use net_cluster::rpc::{Bincode, Handlers, Nothing};
use net_cluster::{Endpoint, declare_calls};
use net_pod::dataplane::wire::NetworkView;
use net_pod::dataplane::{self, DataplaneCommand, Report};
use node_base::config::Config;
use serde::{Deserialize, Serialize};
use supervisor::Error;
use tokio::time::timeout;

use super::{Handles, MemberList};
use crate::paths;

/// How long a member waits for its data plane, and for each ping.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of other sites that an open member pings.
const PINGS_MAX: usize = 16;

/// Maximum number of paths in a report.
pub(super) const REPORT_PATHS_MAX: usize = 512;

/// Maximum number of announced addresses in a report.
pub(super) const ADDRESSES_MAX: usize = 256;

/// Maximum size of a report, in bytes.
const REPORT_BYTES_MAX: usize = 256 << 10;

declare_calls! {
    /// Returns the callee's paths, and the addresses that it announces.
    NETWORK_REPORT = Rpc 0x231 for Voters: Nothing => Bincode<MemberReport, REPORT_BYTES_MAX>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Traffic {
    Control,
    Pods,
}

/// One of a member's control or pod paths to another member.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ReportedPath {
    pub(super) to: NodeId,
    pub(super) traffic: Traffic,
    pub(super) path: Path,
}

impl ReportedPath {
    pub(super) fn is_direct(&self) -> bool {
        matches!(self.path.via, Via::Direct(_)) && self.path.round_trip.is_some()
    }
}

/// The response to [`NETWORK_REPORT`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct MemberReport {
    pub(super) paths: Vec<ReportedPath>,
    /// `None` if the member has no data plane that responds.
    pub(super) dataplane: Option<NetworkView>,
}

/// Returns a member's report.
pub(super) async fn request(handles: &Handles, member: NodeId) -> Result<MemberReport, Error> {
    if member == handles.members.local_id {
        return Ok(local_report(handles).await);
    }

    Ok(NETWORK_REPORT.call(&handles.endpoint, member, &()).await?)
}

/// Serves this node's part of the network map.
pub fn register(handles: Handles, handlers: &Handlers) {
    handlers.unary(NETWORK_REPORT, handles, |handles, _, ()| async move { Ok(local_report(&handles).await) });
}

async fn local_report(handles: &Handles) -> MemberReport {
    let view = timeout(MEASURE_TIMEOUT, dataplane_view(&handles.node.config));
    let (paths, view) = tokio::join!(local_paths(handles), view);

    MemberReport { paths, dataplane: view.ok().flatten() }
}

async fn dataplane_view(config: &Config) -> Option<NetworkView> {
    if !config.pods {
        return None;
    }

    let mut link = dataplane::connect(&config.state_dir, ::dataplane::build()).await.ok()?;
    let Report::Network(mut view) = link.request(DataplaneCommand::ObserveNetwork).await.ok()? else { return None };

    view.announced.truncate(ADDRESSES_MAX);
    Some(view)
}

/// Returns this node's paths, indirect ones first, so that truncation drops the least interesting.
async fn local_paths(handles: &Handles) -> Vec<ReportedPath> {
    let members = MemberList::of(&handles.members);
    let (pods, mut pinged) = tokio::join!(
        timeout(MEASURE_TIMEOUT, paths::pods(&handles.node.config)),
        ping_sites(&handles.endpoint, &members)
    );
    let routed = paths::control(&handles.endpoint);
    pinged.retain(|(id, _)| !routed.contains_key(id));

    let mut report = Vec::new();
    for (to, path) in pinged.into_iter().chain(routed) {
        report.push(ReportedPath { to, traffic: Traffic::Control, path });
    }
    for (to, path) in pods.unwrap_or_default() {
        report.push(ReportedPath { to, traffic: Traffic::Pods, path });
    }
    report.sort_by_key(ReportedPath::is_direct);

    // One more than the voter keeps, so that it notices the truncation.
    report.truncate(REPORT_PATHS_MAX + 1);
    report
}

/// Measures the paths from a site's representative to the other sites. The router has no entries for members that are
/// dialed at their recorded addresses.
async fn ping_sites(endpoint: &Endpoint, members: &MemberList) -> Vec<(NodeId, Path)> {
    let representatives = members.representatives();
    let Some(local) = representatives.iter().copied().find(|member| member.id == endpoint.id()) else {
        return Vec::new();
    };

    let mut pings = Vec::new();
    for peer in representatives.into_iter().filter(|peer| peer.site() != local.site()).take(PINGS_MAX) {
        pings.push(async move {
            let round_trip = Some(ping::ping(endpoint, peer.id, MEASURE_TIMEOUT).await.ok()?.round_trip);
            Some((peer.id, Path { via: Via::Direct(*peer.addresses.first()?), round_trip, punch_failed: false }))
        });
    }
    join_all(pings).await.into_iter().flatten().collect()
}
