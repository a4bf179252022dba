//! Describes DNS, the ingress proxies and the API to network policies. Every node serves them itself, where policies
//! expect pods.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use net_pod::pod::{ingress_address, overlay_address};
use net_pod::services::GATEWAY_PORT;
use network_policy::proxy::{self, StandIns};
use network_policy::{Key, NamedPort, NodeServices, Pod, Protocol};
use node_base::handles::feed::Feed;

/// Returns the pseudo-pod for cluster DNS, with the label and port names that policies conventionally select.
pub fn cluster_dns(addresses: &[IpAddr]) -> (Key, Pod) {
    let port = |name: &str, protocol| NamedPort { name: name.to_owned(), protocol, number: 53 };
    let pod = Pod {
        labels: vec![("k8s-app".to_owned(), "kube-dns".to_owned())],
        addresses: addresses.to_vec(),
        ports: vec![port("dns", Protocol::Udp), port("dns-tcp", Protocol::Tcp)],
        ..Pod::default()
    };

    (("kube-system".to_owned(), "the cluster's DNS".to_owned()), pod)
}

/// Returns the pseudo-pod for the ingress proxies of all nodes.
pub(super) fn ingress_proxies(feed: &Feed, stand_ins: Option<Arc<StandIns>>) -> (Key, Pod) {
    let ranges = feed.members.iter().flat_map(|member| member.pod_ranges.iter().copied());
    let pod = proxy::pod(ranges.map(ingress_address).collect(), stand_ins);

    ((proxy::NAMESPACE.to_owned(), "the cluster's ingress".to_owned()), pod)
}

/// Returns where the nodes listen. `stand_ins` is `None` while the proxies serve nothing.
pub fn node_services(feed: &Feed, stand_ins: Option<Arc<StandIns>>) -> NodeServices {
    let mut api_by_port: BTreeMap<u16, Vec<IpAddr>> = BTreeMap::new();
    for address in feed.members.iter().flat_map(|member| &member.api_addresses) {
        api_by_port.entry(address.port()).or_default().push(address.ip());
    }

    // The `kubernetes` Service also uses the most common port.
    let most_common = api_by_port.into_iter().max_by_key(|(_, addresses)| addresses.len());
    let (api_port, api_addresses) = most_common.unwrap_or_default();

    let pod_ranges = feed.members.iter().flat_map(|member| member.pod_ranges.iter().copied());
    NodeServices {
        service_range: feed.cluster.as_ref().and_then(|cluster| cluster.service_ranges.first().copied()),
        api_addresses,
        api_port,
        proxy: stand_ins.map(|stand_ins| ingress_proxies(feed, Some(stand_ins)).1),
        node_addresses: feed.members.iter().flat_map(|member| &member.addresses).map(SocketAddr::ip).collect(),
        dedicated_addresses: pod_ranges.filter_map(overlay_address).collect(),
        dedicated_port: GATEWAY_PORT,
        dns: cluster_dns(&crate::feeder::dns(feed)).1,
        pod_ranges: feed.cluster.as_ref().map(|cluster| cluster.pod_ranges.clone()).unwrap_or_default(),
    }
}
