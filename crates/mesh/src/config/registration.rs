//! Checks the settings that would let a node start, and then keep it from becoming Ready or from serving the API.

use std::net::IpAddr;

use actors::Config;
use api::kinds::node::BACKUP_TARGET;
use auth::node::registration::{Taint, check_label};

use super::invalid::Invalid;

/// Returns the invalid labels, addresses and API settings. Releases up to 0.4.0 started with them.
pub(super) fn problems(config: &Config) -> Vec<Invalid> {
    let mut problems = Vec::new();

    // The backup target label is documented as ignored, and the kubelet reports it.
    for (key, value) in config.labels.iter().filter(|(key, _)| *key != BACKUP_TARGET) {
        if let Err(error) = check_label(key, value) {
            problems.push(Invalid::value("labels", &format!("{:?}", format!("{key}={value}")), error).at(key));
        }
    }
    if let Err(error) = check_label("topology.kubernetes.io/zone", &config.zone) {
        problems.push(Invalid::value("zone", &format!("{:?}", config.zone), error));
    }

    for (index, address) in config.advertise.iter().enumerate() {
        if let Some(remedy) = check_advertised(*address, &config.advertise[..index]) {
            problems.push(Invalid::value("advertise", &address.to_string(), remedy).at(index));
        }
    }

    if let Err(error) = config.api.check() {
        problems.push(Invalid::value(&format!("api.{}", error.field), &error.value, error.remedy));
    }
    problems
}

/// Checks that each taint is valid and unique.
pub(super) fn check_taints(config: &Config) -> Result<(), Invalid> {
    let mut earlier: Vec<Taint<'_>> = Vec::new();
    for (index, text) in config.taints.iter().enumerate() {
        let invalid = |remedy: &str| Invalid::value("taints", &format!("{text:?}"), remedy).at(index);

        let taint = Taint::parse(text).map_err(|error| invalid(&error.to_string()))?;
        if earlier.iter().any(|other| other.conflicts_with(taint)) {
            return Err(invalid("an earlier taint has the same key and effect; remove one"));
        }
        earlier.push(taint);
    }
    Ok(())
}

/// Returns the fix if other nodes cannot use the address. It need not be on an interface, because of NAT.
fn check_advertised(address: IpAddr, earlier: &[IpAddr]) -> Option<&'static str> {
    if earlier.contains(&address) {
        return Some("list each address once");
    }

    let is_unusable = match address {
        IpAddr::V4(address) => address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    (is_unusable || address.is_unspecified() || address.is_multicast())
        .then_some("use an address at which other nodes reach this machine, or omit the setting to detect one")
}
