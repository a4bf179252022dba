//! The names and addresses by which clients reach the API.

use std::collections::BTreeSet;

use ::api::address::nth;
use controllers::api_address::settings::Host;
use membership_core::{Member, member};
use node_base::config::Config;
use node_base::handles::api_address;
use store::View;

/// The names that every cluster has.
const FIXED: [&str; 6] =
    ["localhost", "127.0.0.1", "::1", "kubernetes", "kubernetes.default", "kubernetes.default.svc"];

/// How much of the cluster's random ID is in its default name.
const NAME_ID_DIGITS: usize = 6;

/// Returns the cluster's name, or `None` on a node without a copy of the state.
pub fn cluster_name(view: &View) -> Option<String> {
    let id = member::cluster(view)?.id;
    Some(api_address::settings(view).name.unwrap_or_else(|| format!("mesh-{id:.NAME_ID_DIGITS$}")))
}

/// Returns the URL that does not depend on one node, if the cluster has one.
pub fn stable_url(view: &View) -> Option<String> {
    let settings = api_address::settings(view);
    if settings.virtual_address().is_some() && api_address::assigned_ip(view).is_none() {
        return None;
    }

    Some(format!("https://{}", settings.address?))
}

/// Returns the subject alternative names of the voter that has these settings.
pub fn certificate_names(view: &View, config: &Config) -> BTreeSet<String> {
    with_members(view, config, &member::members(view))
}

/// Like [`certificate_names`], for a caller that has already decoded the members.
pub(super) fn with_members<'a>(
    view: &View,
    config: &Config,
    members: impl IntoIterator<Item = &'a Member>,
) -> BTreeSet<String> {
    let mut names = BTreeSet::from(FIXED.map(str::to_owned));

    if let Some(cluster) = member::cluster(view) {
        names.insert(format!("kubernetes.default.svc.{}", cluster.domain));
        // The `kubernetes` Service has the first address of each range.
        names.extend(cluster.service_ranges.iter().map(|range| nth(range.network(), 1).to_string()));
    }

    // A connection to any member may be relayed to this voter.
    for Member { name, addresses, api_addresses, reachability, .. } in members {
        names.insert(name.clone());
        let all = addresses.iter().chain(api_addresses).chain(&reachability.public);
        names.extend(all.map(|address| address.ip().to_string()));
    }

    names.extend(api_address::settings(view).hosts().map(Host::to_string));

    // This voter's own names work from its first connection, before they are recorded.
    names.extend(config.tls_sans.iter().filter_map(|name| name.parse().ok()).map(|host: Host| host.to_string()));
    if !config.api.advertise_address.is_empty() {
        names.insert(config.api.advertised_host().to_owned());
    }

    names
}
