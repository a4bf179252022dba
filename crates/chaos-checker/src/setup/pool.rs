//! Gives the checker's namespace a pool of one address. A shared pool would move the user's Services off the nodes.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use api_json::{Value, json};
use ipnet::Ipv4Net;

use super::{Api, CORE, SYSTEM_CONFIG_MAPS, is_owned, objects, owned_metadata};
use crate::pods::node_address;
use crate::{Error, Settings};

const CONFIG_MAP: &str = "mesh-load-balancer";
const KEY: &str = "pools.mesh-chaos";

/// The first addresses of a subnet belong to routers.
const RESERVED_HOSTS: usize = 4;

/// How many addresses are considered. `mesh chaos readdress` uses higher ones.
const CANDIDATES_MAX: usize = 200;

/// Creates the pool and its Service. Returns `None` if there is no LAN, no free address or no load balancer.
pub(super) fn add(api: &Api, settings: &Settings) -> Result<Option<Ipv4Addr>, Error> {
    let Some(subnet) = lan_subnet(settings)? else { return Ok(None) };

    let path = format!("{SYSTEM_CONFIG_MAPS}/{CONFIG_MAP}");
    let config = api.get(&path)?.unwrap_or_default();
    if config["data"]["enabled"] == "false" {
        return Ok(None);
    }

    let Some(address) = unused_address(api, settings, subnet)? else { return Ok(None) };
    api.create(SYSTEM_CONFIG_MAPS, &json!({ "metadata": owned_metadata(CONFIG_MAP) }))?;
    api.patch(&path, &json!({ "data": BTreeMap::from([(KEY, address.to_string())]) }))?;
    api.create(&format!("{CORE}/services"), &objects::load_balancer(&address.to_string()))?;
    Ok(Some(address))
}

/// Removes the pool, and the ConfigMap if it existed only for the pool.
pub(super) fn remove(api: &Api) -> Result<(), Error> {
    let path = format!("{SYSTEM_CONFIG_MAPS}/{CONFIG_MAP}");
    let Some(mut config) = api.get(&path)? else { return Ok(()) };

    if !config["data"][KEY].is_null() {
        config = api.patch(&path, &json!({ "data": BTreeMap::from([(KEY, Value::Null)]) }))?;
    }
    if is_owned(&config) && config["data"].as_object().is_none_or(|data| data.is_empty()) {
        api.delete(&path)?;
    }
    Ok(())
}

/// Returns the subnet of the outside clients, if they have one.
pub(super) fn lan_subnet(settings: &Settings) -> Result<Option<Ipv4Net>, Error> {
    let Some(node) = settings.lan.as_ref().and_then(|lan| lan.nodes.first()) else { return Ok(None) };
    Ok(Some(node_address(&settings.cluster.machine(node)?.namespace)?))
}

/// Returns an address of the subnet that belongs to no pool, node or Service.
pub(super) fn unused_address(api: &Api, settings: &Settings, subnet: Ipv4Net) -> Result<Option<Ipv4Addr>, Error> {
    Ok(free_address(subnet, &addresses_in_use(api, settings)?))
}

/// Returns the pools and the addresses of nodes and Services, in the syntax of a pool.
fn addresses_in_use(api: &Api, settings: &Settings) -> Result<String, Error> {
    let config = api.get(&format!("{SYSTEM_CONFIG_MAPS}/{CONFIG_MAP}"))?.unwrap_or_default();
    let services = api.list("/api/v1/services")?;
    let mut values: Vec<&Value> = config["data"].as_object().into_iter().flat_map(|data| data.values()).collect();
    for service in &services {
        let assigned = service["status"]["loadBalancer"]["ingress"].as_array().into_iter().flatten();
        values.extend(assigned.map(|ingress| &ingress["ip"]));
        values.extend(service["spec"]["externalIPs"].as_array().into_iter().flatten());
    }

    let mut entries: Vec<String> = values.iter().filter_map(|value| value.as_str()).map(str::to_owned).collect();
    for node in &settings.nodes {
        entries.push(node_address(&settings.cluster.machine(node)?.namespace)?.addr().to_string());
    }
    Ok(entries.join(","))
}

fn free_address(subnet: Ipv4Net, in_use: &str) -> Option<Ipv4Addr> {
    let entries: Vec<&str> = in_use.split(',').flat_map(str::split_whitespace).collect();
    let mut candidates = subnet.hosts().skip(RESERVED_HOSTS).take(CANDIDATES_MAX);
    candidates.find(|address| !entries.iter().any(|entry| covers(entry, *address)))
}

/// Returns whether a pool entry contains an address. An entry is a CIDR, a range `FIRST-LAST` or one address.
fn covers(entry: &str, address: Ipv4Addr) -> bool {
    if let Ok(network) = entry.parse::<Ipv4Net>() {
        return network.contains(&address);
    }

    let (first, last) = entry.split_once('-').unwrap_or((entry, entry));
    first.parse().is_ok_and(|first: Ipv4Addr| first <= address)
        && last.parse().is_ok_and(|last: Ipv4Addr| address <= last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn avoids_the_users_addresses() {
        let cases = [
            ("true, fd00::/120", Some(5)),
            ("10.0.0.5,10.0.0.7", Some(6)),
            ("- 10.0.0.0/29\n- 10.0.0.8-10.0.0.20", Some(21)),
            ("10.0.0.0/24", None),
        ];

        for (in_use, expected) in cases {
            let address = free_address("10.0.0.11/24".parse().unwrap(), in_use);
            assert_eq!(address, expected.map(|last| Ipv4Addr::new(10, 0, 0, last)), "{in_use}");
        }
    }
}
