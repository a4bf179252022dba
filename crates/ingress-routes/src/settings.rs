//! The cluster-wide settings in ConfigMap `kube-system/mesh-ingress`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use api_json::Value;
use api_views::{ConfigMap, IngressClass};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::claims::Sharing;
use crate::classes::shared_ports::SharedPorts;
use crate::classes::{ADOPTED, Classes};

/// The settings.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// The classes of other controllers to serve.
    pub adopted_classes: BTreeSet<String>,
    /// Whether ExternalName Services may lead out of the cluster.
    pub external_backends: bool,
    /// Whether ExternalName Services may lead to Services of other namespaces.
    pub cross_namespace_backends: bool,
    /// Whether the proxy keeps serving its hosts on the node ports that Traefik's Service has.
    pub share_ports: bool,
    /// The cluster's classes. Empty until [`Settings::with_classes`] is called.
    pub classes: Classes,
    /// What the proxies need.
    pub proxy: ProxySettings,
}

/// The settings that are sent to the proxies.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ProxySettings {
    /// The proxies in front of Mesh, whose `X-Forwarded-*` headers are believed.
    pub trusted_proxies: Vec<IpNet>,
    /// Whether connections from trusted proxies start with a PROXY protocol header.
    pub proxy_protocol: bool,
    /// Whether requests are logged.
    pub access_log: bool,
    /// The ports that the proxy shares with Traefik. Voters derive this from Traefik's Service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shared_ports: Option<SharedPorts>,
}

impl ProxySettings {
    /// Whether an address is that of a trusted proxy.
    #[must_use]
    pub fn trusts(&self, address: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|range| range.contains(&address))
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            adopted_classes: ADOPTED.map(|(class, _)| class.to_owned()).into(),
            external_backends: true,
            cross_namespace_backends: false,
            share_ports: true,
            classes: Classes::default(),
            proxy: ProxySettings::default(),
        }
    }
}

impl Settings {
    /// Parses the ConfigMap. Also returns each invalid key with the reason. Such a key keeps its default.
    #[must_use]
    pub fn read(config_map: &Value) -> (Self, Vec<(String, String)>) {
        let mut settings = Self::default();
        let mut errors = Vec::new();

        for (key, value) in ConfigMap::of(config_map).data() {
            let key = key.as_str();
            let value = value.as_str().unwrap_or_default().trim_start_matches('\u{feff}').trim();
            errors.extend(settings.set(key, value).err().map(|why| (key.to_owned(), why)));
        }

        if settings.proxy.proxy_protocol && settings.proxy.trusted_proxies.is_empty() {
            errors.push(("proxy-protocol".into(), "requires trusted-proxies, the addresses that send it".into()));
        }

        let (_, invalid) = Sharing::read(config_map);
        errors.extend(invalid.iter().map(|line| ("shared-hosts".into(), format!("{line:?} must be HOST: NAMESPACE"))));
        (settings, errors)
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        let flag = match key {
            "external-backends" => &mut self.external_backends,
            "cross-namespace-backends" => &mut self.cross_namespace_backends,
            "proxy-protocol" => &mut self.proxy.proxy_protocol,
            "share-ports" => &mut self.share_ports,
            "access-log" => &mut self.proxy.access_log,
            "trusted-proxies" => return ranges(value).map(|ranges| self.proxy.trusted_proxies = ranges),
            "adopt-classes" if !value.is_empty() => {
                self.adopted_classes = list(value).filter(|class| *class != "none").map(str::to_owned).collect();
                return Ok(());
            }
            "adopt-classes" | "shared-hosts" => return Ok(()),
            _ => {
                return Err("unknown key (expected access-log, adopt-classes, cross-namespace-backends, \
                            external-backends, proxy-protocol, share-ports, shared-hosts or trusted-proxies)"
                    .to_owned());
            }
        };
        if !value.is_empty() {
            *flag = boolean(value)?;
        }
        Ok(())
    }

    /// Adds the cluster's IngressClasses.
    #[must_use]
    pub fn with_classes(self, objects: &[IngressClass]) -> Self {
        Self { classes: Classes::new(objects, &self.adopted_classes), ..self }
    }
}

/// Splits a list at commas and white space.
pub(crate) fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c == ',' || c.is_whitespace()).filter(|item| !item.is_empty())
}

/// Parses a Boolean as Go does.
pub(crate) fn boolean(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Ok(true),
        "false" | "f" | "0" => Ok(false),
        _ => Err("must be true or false".to_owned()),
    }
}

/// Parses a list of addresses and CIDRs.
pub(crate) fn ranges(text: &str) -> Result<Vec<IpNet>, String> {
    if !text.is_empty() && list(text).next().is_none() {
        return Err(format!("{text:?} names no addresses"));
    }

    let range = |item: &str| item.parse::<IpNet>().or_else(|_| item.parse().map(|ip: IpAddr| IpNet::from(ip)));
    list(text).map(|item| range(item).map_err(|_| format!("{item:?} is not an IP address or CIDR"))).collect()
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn errors_name_the_key() {
        for (key, value) in
            [("trusted-proxies", "lan"), ("access-log", "yes"), ("proxy-protocol", "True"), ("gzip", "")]
        {
            assert_eq!(Settings::read(&json!({ "data": { key: value } })).1[0].0, key);
        }
        let (settings, errors) =
            Settings::read(&json!({ "data": { "trusted-proxies": "10.0.0.0/8\r\n::1\r\n", "access-log": "" } }));
        assert_eq!((settings.proxy.trusted_proxies.len(), errors), (2, vec![]));
    }
}
