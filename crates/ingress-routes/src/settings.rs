//! The cluster-wide settings in ConfigMap `kube-system/mesh-ingress`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use api::kinds::read::{entries, text};
use api::meta;
use api_json::Value;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::claims::Sharing;
use crate::ingress::CONTROLLER;

/// The classes that Mesh serves unless their own controller is installed, each with that controller's name.
const ADOPTED: [(&str, &str); 2] = [("nginx", "k8s.io/ingress-nginx"), ("traefik", "traefik.io/ingress-controller")];

/// The settings.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// The classes of other controllers to serve.
    pub adopted_classes: BTreeSet<String>,
    /// Whether ExternalName Services may lead out of the cluster.
    pub external_backends: bool,
    /// Whether ExternalName Services may lead to Services of other namespaces.
    pub cross_namespace_backends: bool,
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
            proxy: ProxySettings::default(),
        }
    }
}

impl Settings {
    /// Parses the ConfigMap. Also returns each invalid key with the reason. Such a key keeps its default.
    #[must_use]
    pub fn read(config_map: &Value) -> (Self, Vec<(String, String)>) {
        let (mut settings, mut errors) = (Self::default(), Vec::new());
        for (key, value) in entries(config_map, "/data") {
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
            "access-log" => &mut self.proxy.access_log,
            "trusted-proxies" => return ranges(value).map(|ranges| self.proxy.trusted_proxies = ranges),
            "adopt-classes" if !value.is_empty() => {
                self.adopted_classes = list(value).filter(|class| *class != "none").map(str::to_owned).collect();
                return Ok(());
            }
            "adopt-classes" | "shared-hosts" => return Ok(()),
            _ => {
                return Err("unknown key (expected access-log, adopt-classes, cross-namespace-backends, \
                            external-backends, proxy-protocol, shared-hosts or trusted-proxies)"
                    .to_owned());
            }
        };
        if !value.is_empty() {
            *flag = boolean(value)?;
        }
        Ok(())
    }

    /// Returns the names of the classes that Mesh serves, given all IngressClasses.
    #[must_use]
    pub fn served_classes(&self, classes: &[Value]) -> BTreeSet<String> {
        let has_controller = |class: &&Value, controller: &str| text(class, "/spec/controller") == controller;
        let own = classes.iter().filter(|class| has_controller(class, CONTROLLER));
        let mut served: BTreeSet<String> = own.map(|class| meta::name(class).to_owned()).collect();
        let is_installed = |name: &str| {
            let controller = ADOPTED.iter().find(|(class, _)| *class == name).map(|(_, controller)| *controller);
            classes
                .iter()
                .any(|class| meta::name(class) == name || controller.is_some_and(|c| has_controller(&class, c)))
        };
        // Deleting Mesh's own class turns the built-in ingress off.
        if !served.is_empty() {
            served.extend(self.adopted_classes.iter().filter(|name| !is_installed(name)).cloned());
        }
        served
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
    let range = |one: &str| one.parse::<IpNet>().or_else(|_| one.parse().map(|ip: IpAddr| IpNet::from(ip)));
    list(text).map(|one| range(one).map_err(|_| format!("{one:?} is not an IP address or CIDR"))).collect()
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn adopts_classes_whose_controller_is_not_installed() {
        let class = |(name, controller): &(&str, &str)| json!({ "metadata": { "name": name }, "spec": { "controller": controller } });
        let own = ("mesh", CONTROLLER);
        for (adopt, classes, expect) in [
            ("", &[own][..], "mesh nginx traefik"),
            ("", &[], ""),
            ("", &[own, ("nginx", "nginx.org/ingress-controller")], "mesh traefik"),
            ("", &[own, ("traefik-2", "traefik.io/ingress-controller")], "mesh nginx"),
            ("none", &[own], "mesh"),
            ("public, nginx", &[own], "mesh nginx public"),
        ] {
            let (settings, _) = Settings::read(&json!({ "data": { "adopt-classes": adopt } }));
            let served = settings.served_classes(&classes.iter().map(class).collect::<Vec<_>>());
            assert_eq!(Vec::from_iter(served).join(" "), expect, "{adopt} {classes:?}");
        }
    }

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
