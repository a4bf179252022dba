//! Gives the cluster a stable API address for the run, unless it has one.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};

use api_json::{Value, json};
use ipnet::Ipv4Net;

use super::{API_PORT, Api, OWNER_LABEL, SYSTEM_CONFIG_MAPS, is_owned, owned_metadata, pool};
use crate::{Error, Settings};

const CONFIG_MAP: &str = "mesh-api";

/// Returns the user's address, or configures a free one. Returns `None` if a client on the LAN can use neither.
pub(super) fn add(api: &Api, settings: &Settings) -> Result<Option<SocketAddrV4>, Error> {
    let Some(subnet) = pool::lan_subnet(settings)? else { return Ok(None) };

    let path = format!("{SYSTEM_CONFIG_MAPS}/{CONFIG_MAP}");
    let config = api.get(&path)?.unwrap_or_default();
    if let Some(address) = config["data"]["address"].as_str().filter(|address| !address.trim().is_empty()) {
        return Ok(address_in(subnet, address));
    }

    let Some(address) = pool::unused_address(api, settings, subnet)? else { return Ok(None) };
    api.create(SYSTEM_CONFIG_MAPS, &json!({ "metadata": owned_metadata(CONFIG_MAP) }))?;
    api.patch(&path, &address_patch(&address.to_string().into()))?;
    Ok(Some(SocketAddrV4::new(address, API_PORT)))
}

/// Removes the address if a run configured it, and the ConfigMap if it existed only for the address.
pub(super) fn remove(api: &Api) -> Result<(), Error> {
    let path = format!("{SYSTEM_CONFIG_MAPS}/{CONFIG_MAP}");
    let Some(mut config) = api.get(&path)? else { return Ok(()) };

    let added = &config["metadata"]["annotations"][OWNER_LABEL];
    if added.is_string() && *added == config["data"]["address"] {
        config = api.patch(&path, &address_patch(&Value::Null))?;
    }
    if is_owned(&config) && config["data"].as_object().is_none_or(|data| data.is_empty()) {
        api.delete(&path)?;
    }
    Ok(())
}

/// Sets or removes the address. The annotation distinguishes it from one that the user sets.
fn address_patch(address: &Value) -> Value {
    let annotations = BTreeMap::from([(OWNER_LABEL, address.clone())]);
    json!({ "metadata": { "annotations": annotations }, "data": { "address": address.clone() } })
}

/// Parses the setting `address`. Returns `None` for a DNS name, and for an address outside the subnet.
fn address_in(subnet: Ipv4Net, setting: &str) -> Option<SocketAddrV4> {
    let setting = setting.trim();
    let address = match setting.parse::<Ipv4Addr>() {
        Ok(ip) => SocketAddrV4::new(ip, API_PORT),
        Err(_) => setting.parse().ok()?,
    };
    subnet.contains(address.ip()).then_some(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_only_an_address_on_the_lan() {
        let cases = [
            ("10.0.0.240", Some("10.0.0.240:6443")),
            (" 10.0.0.240:443\n", Some("10.0.0.240:443")),
            ("10.0.1.240", None),
            ("fd00::240", None),
            ("api.example.test", None),
        ];

        for (setting, expected) in cases {
            let address = address_in("10.0.0.11/24".parse().unwrap(), setting);
            assert_eq!(address.map(|address| address.to_string()).as_deref(), expected, "{setting}");
        }
    }
}
