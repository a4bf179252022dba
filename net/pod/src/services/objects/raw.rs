//! The API representation of Services and EndpointSlices, limited to the fields that [`super`] uses.

use serde::Deserialize;

use super::{Endpoint, ObjectParseError, PrivateOnly, ServicePort, SlicePort};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct RawMetadata {
    pub(super) labels: RawLabels,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct RawLabels {
    #[serde(rename = "kubernetes.io/service-name")]
    pub(super) service: Option<String>,
    #[serde(rename = "service.kubernetes.io/service-proxy-name")]
    pub(super) proxy: Option<String>,
    #[serde(rename = "service.kubernetes.io/headless")]
    pub(super) headless: Option<String>,
    #[serde(rename = "mesh.dev/gateway")]
    pub(super) gateway: Option<String>,
}

impl RawMetadata {
    /// Returns whether the object belongs to another proxy or to a headless Service.
    pub(super) fn is_ignored(&self) -> bool {
        self.labels.proxy.is_some() || self.labels.headless.is_some()
    }
}

#[derive(Deserialize)]
pub(super) struct RawService {
    #[serde(default)]
    pub(super) metadata: RawMetadata,
    #[serde(default)]
    pub(super) spec: RawServiceSpec,
    #[serde(default)]
    pub(super) status: RawServiceStatus,
    /// Not an API field. The control process adds it.
    #[serde(rename = "privateOnly")]
    pub(super) private_only: Option<PrivateOnly>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct RawServiceSpec {
    #[serde(rename = "type")]
    pub(super) r#type: String,
    #[serde(rename = "clusterIP")]
    pub(super) cluster_ip: String,
    #[serde(rename = "clusterIPs")]
    pub(super) cluster_ips: Vec<String>,
    pub(super) ports: Vec<ServicePort>,
    pub(super) session_affinity: String,
    pub(super) session_affinity_config: Option<RawAffinity>,
    pub(super) internal_traffic_policy: String,
    pub(super) external_traffic_policy: String,
    pub(super) load_balancer_source_ranges: Vec<String>,
    #[serde(rename = "externalIPs")]
    pub(super) external_ips: Vec<String>,
    pub(super) health_check_node_port: u16,
}

#[derive(Deserialize)]
pub(super) struct RawAffinity {
    #[serde(rename = "clientIP")]
    pub(super) client_ip: Option<RawClientIp>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RawClientIp {
    pub(super) timeout_seconds: Option<u32>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct RawServiceStatus {
    pub(super) load_balancer: RawBalancer,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct RawBalancer {
    pub(super) ingress: Vec<RawIngress>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RawIngress {
    pub(super) ip: Option<String>,
    pub(super) ip_mode: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RawSlice {
    #[serde(default)]
    pub(super) metadata: RawMetadata,
    #[serde(default)]
    pub(super) address_type: String,
    pub(super) ports: Option<Vec<SlicePort>>,
    pub(super) endpoints: Option<Vec<RawEndpoint>>,
}

impl RawSlice {
    pub(super) fn read(json: &[u8]) -> Result<Self, ObjectParseError> {
        serde_json::from_slice(json).map_err(|source| ObjectParseError { kind: "EndpointSlice", source })
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RawEndpoint {
    #[serde(default)]
    pub(super) addresses: Vec<String>,
    #[serde(default)]
    pub(super) conditions: RawConditions,
    pub(super) node_name: Option<String>,
    pub(super) hints: Option<RawHints>,
}

#[derive(Default, Deserialize)]
pub(super) struct RawConditions {
    pub(super) ready: Option<bool>,
    pub(super) serving: Option<bool>,
    pub(super) terminating: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct RawHints {
    pub(super) for_zones: Vec<RawName>,
    pub(super) for_nodes: Vec<RawName>,
}

#[derive(Deserialize)]
pub(super) struct RawName {
    pub(super) name: String,
}

impl RawEndpoint {
    /// Converts the endpoint, or returns `None` if it has no valid IP address.
    /// As upstream specifies for consumers, an unset `ready` means true and an unset `serving` follows `ready`.
    pub(super) fn read(self) -> Option<Endpoint> {
        let ready = self.conditions.ready.unwrap_or(true);
        let hints = self.hints.unwrap_or_default();
        let names = |names: Vec<RawName>| names.into_iter().map(|hint| hint.name).collect();
        Some(Endpoint {
            address: self.addresses.first()?.parse().ok()?,
            ready,
            serving: self.conditions.serving.unwrap_or(ready),
            terminating: self.conditions.terminating.unwrap_or(false),
            node: self.node_name,
            zones: names(hints.for_zones),
            nodes: names(hints.for_nodes),
        })
    }
}
