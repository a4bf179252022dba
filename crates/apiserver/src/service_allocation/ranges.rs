//! The current Service address ranges: the cluster's configured ranges, then those of ready ServiceCIDRs.
//!
//! See <https://kubernetes.io/docs/tasks/network/extend-service-ip-ranges/>.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use api::kinds::service_cidr::{self, SERVICE_CIDR};
use ipnet::IpNet;
use store::{Guard, Record, View};

use super::Pools;
use crate::object;

/// The configured ranges together with the ready ServiceCIDRs.
pub(super) struct Ranges<'a> {
    configured: &'a Pools,
    /// The configured pools extended with the ServiceCIDRs.
    pub(super) pools: Cow<'a, Pools>,
    added: Vec<(Arc<Record>, Vec<String>)>,
}

impl<'a> Ranges<'a> {
    /// Reads the ready ServiceCIDRs from `view`.
    pub(super) fn of(configured: &'a Pools, view: &View) -> Self {
        let prefix = object::prefix(&SERVICE_CIDR, "");
        let added = view.range(&prefix, None).filter_map(|record| {
            let object = object::decode(record);
            let ranges = service_cidr::ranges(&object).into_iter().map(str::to_owned).collect();
            service_cidr::is_ready(&object).then(|| (Arc::clone(record), ranges))
        });
        let added: Vec<(Arc<Record>, Vec<String>)> = added.collect();

        let more: Vec<String> = added.iter().flat_map(|(_, ranges)| ranges).cloned().collect();
        let pools = if more.is_empty() { Cow::Borrowed(configured) } else { Cow::Owned(configured.with(&more)) };
        Self { configured, pools, added }
    }

    /// Returns preconditions on the ServiceCIDRs that contain these addresses. A ServiceCIDR is only removed after a
    /// check for allocated addresses, and that check must not miss a concurrent allocation.
    pub(super) fn guards<'b>(&self, taken: impl Iterator<Item = &'b str>) -> Vec<Guard> {
        let outside_configured =
            taken.filter_map(|ip| ip.parse::<IpAddr>().ok()).filter(|ip| !self.configured.has_address(*ip));
        let holder = |ip: IpAddr| {
            let holds = |range: &String| range.parse::<IpNet>().is_ok_and(|range| range.contains(&ip));
            let (record, _) = self.added.iter().find(|(_, ranges)| ranges.iter().any(holds))?;
            Some(Guard::Unchanged(Arc::clone(&record.key), record.modified))
        };
        outside_configured.filter_map(holder).collect()
    }
}
