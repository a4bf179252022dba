//! The cluster's name, the API's stable address and its certificate's names, from the ConfigMap `kube-system/mesh-api`.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::str::FromStr;

use api_views::ConfigMap;

/// The namespace of the ConfigMap, the Service and the EndpointSlice. Tenants cannot write to it.
pub const NAMESPACE: &str = "kube-system";

/// The name of all three objects.
pub const NAME: &str = "mesh-api";

/// The key of the cluster's name in kubeconfigs.
const CLUSTER_NAME: &str = "clusterName";

/// The key of the address that kubeconfigs use.
const ADDRESS: &str = "address";

/// The key of the list of further subject alternative names.
pub const TLS_SANS: &str = "tlsSans";

/// The maximum number of entries in [`TLS_SANS`]. Every TLS handshake carries them.
pub const TLS_SANS_MAX: usize = 64;

/// The maximum number of invalid entries that are reported. Each becomes an Event.
const ERRORS_MAX: usize = 8;

const DEFAULT_PORT: u16 = 6443;

/// A name that a certificate can have.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    /// An IP address.
    Ip(IpAddr),
    /// A DNS name, in lower case and without a trailing dot.
    Dns(String),
}

/// Why a name or an address is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum HostError {
    /// It has a scheme, a path, a wildcard or another invalid character.
    #[error("is not a DNS name or an IP address")]
    Malformed,
    /// The text after the colon is not a port.
    #[error("is not HOST or HOST:PORT, with a port from 1 to 65535")]
    Port,
    /// No node can announce it.
    #[error("is a loopback, link-local, multicast or unspecified address")]
    SpecialAddress,
}

impl FromStr for Host {
    type Err = HostError;

    fn from_str(text: &str) -> Result<Self, HostError> {
        if let Ok(ip) = text.parse::<IpAddr>() {
            return Ok(Self::Ip(ip.to_canonical()));
        }

        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        if is_mistyped_ip(&name) || !api::names::dns1123_subdomain(&name).is_empty() {
            return Err(HostError::Malformed);
        }

        Ok(Self::Dns(name))
    }
}

/// Returns whether a name consists of numbers, or of three numbers and one other label, as in `10.0.0.24o`.
fn is_mistyped_ip(name: &str) -> bool {
    let labels = name.split('.').count();
    let numbers = name.split('.').filter(|label| label.bytes().all(|byte| byte.is_ascii_digit())).count();

    numbers == labels || (numbers == 3 && labels == 4)
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => ip.fmt(f),
            Self::Dns(name) => name.fmt(f),
        }
    }
}

/// The address at which clients reach the API whichever node is down. It is written as in a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    host: Host,
    port: u16,
}

impl FromStr for Address {
    type Err = HostError;

    fn from_str(text: &str) -> Result<Self, HostError> {
        let parse_host = |host: &str| host.trim_start_matches('[').trim_end_matches(']').parse::<Host>();

        // An IPv6 address has colons even without a port.
        let address = match parse_host(text) {
            Ok(host) => Self { host, port: DEFAULT_PORT },
            Err(error) => {
                let (host, port) = text.rsplit_once(':').ok_or(error)?;
                let port: NonZeroU16 = port.parse().map_err(|_| HostError::Port)?;
                Self { host: parse_host(host)?, port: port.get() }
            }
        };

        match address.host {
            Host::Ip(ip) if ip.is_multicast() || api::address::special(ip).is_some() => Err(HostError::SpecialAddress),
            _ => Ok(address),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Host::Ip(ip) => SocketAddr::new(*ip, self.port).fmt(f),
            Host::Dns(name) => write!(f, "{name}:{}", self.port),
        }
    }
}

/// The parsed ConfigMap. Invalid entries are skipped.
#[derive(Debug, Default)]
pub struct ApiSettings {
    /// The cluster's name.
    pub name: Option<String>,
    /// The stable address.
    pub address: Option<Address>,
    /// The further names.
    pub tls_sans: BTreeSet<Host>,
    /// One message for each of the first invalid entries.
    pub errors: Vec<String>,
}

impl ApiSettings {
    /// Parses the ConfigMap.
    #[must_use]
    pub fn read(config: &ConfigMap) -> Self {
        let mut settings = Self::default();

        for (key, value) in config.data() {
            let value = value.as_str().unwrap_or_default().trim();
            match key.as_str() {
                ADDRESS | CLUSTER_NAME if value.is_empty() => {}
                CLUSTER_NAME if api::names::dns1123_subdomain(value).is_empty() => settings.name = Some(value.into()),
                CLUSTER_NAME => {
                    settings.report(format!("{key}: {value:?} is not a lowercase DNS name, such as home-lab"))
                }
                ADDRESS => match value.parse() {
                    Ok(address) => settings.address = Some(address),
                    Err(error) => settings.report(format!("{key}: {value:?} {error}")),
                },
                TLS_SANS => settings.read_tls_sans(value),
                _ => settings.report(format!(
                    "{key}: there is no such setting; valid keys are {ADDRESS}, {CLUSTER_NAME} and {TLS_SANS}"
                )),
            }
        }

        settings
    }

    fn read_tls_sans(&mut self, list: &str) {
        // Also accept a YAML list.
        let entries = list.split(|c: char| c == ',' || c.is_whitespace()).filter(|entry| !["", "-"].contains(entry));

        for entry in entries {
            if self.tls_sans.len() == TLS_SANS_MAX {
                self.report(format!("{TLS_SANS}: ignoring {entry:?} and all later names: the limit is {TLS_SANS_MAX}"));
                return;
            }

            match entry.parse() {
                Ok(host) => _ = self.tls_sans.insert(host),
                Err(error) => self.report(format!("{TLS_SANS}: {entry:?} {error}")),
            }
        }
    }

    fn report(&mut self, message: String) {
        if self.errors.len() < ERRORS_MAX {
            self.errors.push(message);
        }
    }

    /// Returns the stable address if it is an IP address, which the load balancer serves.
    #[must_use]
    pub fn virtual_address(&self) -> Option<SocketAddr> {
        match self.address {
            Some(Address { host: Host::Ip(ip), port }) => Some(SocketAddr::new(ip, port)),
            _ => None,
        }
    }

    /// Returns the names that these settings add to the API server's certificate.
    pub fn hosts(&self) -> impl Iterator<Item = &Host> {
        self.address.iter().map(|address| &address.host).chain(&self.tls_sans)
    }
}
