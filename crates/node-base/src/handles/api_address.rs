//! Reads the API's stable address and extra names from the store (ADR 148).

use std::net::IpAddr;

use api::kinds::config_map::CONFIG_MAP;
use api::kinds::service::SERVICE;
use api_views::{ConfigMap, Service};
use apiserver::object;
use cluster_settings::api_address::ApiSettings;
use cluster_settings::api_address::{NAME, NAMESPACE};
use store::View;

/// Parses the ConfigMap `kube-system/mesh-api`. Without it, the settings are empty.
pub fn settings(view: &View) -> ApiSettings {
    let Some(record) = view.get(&object::key(&CONFIG_MAP, NAMESPACE, NAME)) else { return ApiSettings::default() };
    ApiSettings::read(ConfigMap::of(&object::decode(record)))
}

/// Returns the stable IP address once the load balancer has accepted it, which it never does with a node's own.
pub fn assigned_ip(view: &View) -> Option<IpAddr> {
    let ip = settings(view).virtual_address()?.ip();
    let service = object::decode(view.get(&object::key(&SERVICE, NAMESPACE, NAME))?);

    let assigned = Service::of(&service).status().load_balancer().ingress();
    assigned.iter().any(|point| point.ip().parse() == Ok(ip)).then_some(ip)
}
