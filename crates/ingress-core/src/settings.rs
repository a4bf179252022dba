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

/// What is wrong with a setting. The message follows the setting's key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum SettingError {
    #[error(
        "unknown key (expected access-log, adopt-classes, cross-namespace-backends, external-backends, hsts, \
         proxy-protocol, share-ports, shared-hosts or trusted-proxies)"
    )]
    UnknownKey,
    #[error("must be true or false")]
    Boolean,
    #[error("{0:?} names no addresses")]
    NoAddresses(String),
    #[error("{0:?} is not an IP address or CIDR")]
    Address(String),
    #[error("requires trusted-proxies, the addresses that send it")]
    NoTrustedProxies,
    #[error("{0:?} must be HOST: NAMESPACE")]
    SharedHost(String),
}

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
    /// Whether nginx's dialect sends no `Strict-Transport-Security` header.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub omits_hsts: bool,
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
    pub fn read(config_map: &Value) -> (Self, Vec<(String, SettingError)>) {
        let mut settings = Self::default();
        let mut errors = Vec::new();

        for (key, value) in ConfigMap::of(config_map).data() {
            let value = value.as_str().unwrap_or_default().trim_start_matches('\u{feff}').trim();
            if let Err(error) = settings.set(key, value) {
                errors.push((key.clone(), error));
            }
        }

        if settings.proxy.proxy_protocol && settings.proxy.trusted_proxies.is_empty() {
            errors.push(("proxy-protocol".into(), SettingError::NoTrustedProxies));
        }

        let (_, invalid) = Sharing::read(config_map);
        errors.extend(invalid.into_iter().map(|line| ("shared-hosts".into(), SettingError::SharedHost(line))));
        (settings, errors)
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), SettingError> {
        let boolean_or = |default| if value.is_empty() { Ok(default) } else { boolean(value) };

        match key {
            "external-backends" => self.external_backends = boolean_or(self.external_backends)?,
            "cross-namespace-backends" => self.cross_namespace_backends = boolean_or(self.cross_namespace_backends)?,
            "proxy-protocol" => self.proxy.proxy_protocol = boolean_or(self.proxy.proxy_protocol)?,
            "share-ports" => self.share_ports = boolean_or(self.share_ports)?,
            "access-log" => self.proxy.access_log = boolean_or(self.proxy.access_log)?,
            "hsts" => self.proxy.omits_hsts = !boolean_or(true)?,
            "trusted-proxies" => self.proxy.trusted_proxies = ranges(value)?,
            "adopt-classes" if !value.is_empty() => {
                self.adopted_classes = list(value).filter(|class| *class != "none").map(str::to_owned).collect();
            }
            "adopt-classes" | "shared-hosts" => {}
            _ => return Err(SettingError::UnknownKey),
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
pub(crate) fn boolean(text: &str) -> Result<bool, SettingError> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Ok(true),
        "false" | "f" | "0" => Ok(false),
        _ => Err(SettingError::Boolean),
    }
}

/// Parses a list of addresses and CIDRs.
pub(crate) fn ranges(text: &str) -> Result<Vec<IpNet>, SettingError> {
    if !text.is_empty() && list(text).next().is_none() {
        return Err(SettingError::NoAddresses(text.to_owned()));
    }

    let range = |item: &str| item.parse::<IpNet>().or_else(|_| item.parse().map(|ip: IpAddr| IpNet::from(ip)));
    list(text).map(|item| range(item).map_err(|_| SettingError::Address(item.to_owned()))).collect()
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
