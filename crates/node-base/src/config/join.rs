//! The settings `joinToken` and `joinAddresses`, with which `mesh up` finds its cluster.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use membership_core::seeds::SEEDS_MIN;
use net_cluster::{BootstrapToken, Token};
use serde::{Deserialize, Serialize};

use super::{Config, ConfigError};

/// The default control port, used for addresses without a port.
pub const CONTROL_PORT: u16 = 7443;

/// Maximum number of `joinAddresses`. Every waiting machine probes each of them once a second.
const ADDRESSES_MAX: usize = 16;

/// A setting that `Debug` does not show.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SecretText(String);

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<secret>")
    }
}

/// The parsed setting `joinToken`.
#[derive(Clone, Debug)]
pub enum JoinToken {
    /// From `mesh token generate`. The machines create their cluster if it does not exist.
    Bootstrap(BootstrapToken),
    /// From `mesh token create`. The machines only join.
    Regular(Token),
}

impl Config {
    /// Returns the setting `joinToken`, if it is set.
    ///
    /// # Errors
    /// Fails if it is not a token.
    pub fn parse_join_token(&self) -> Result<Option<JoinToken>, ConfigError> {
        let text = self.join_token.0.trim();
        if text.is_empty() {
            return Ok(None);
        }

        if let Ok(token) = text.parse() {
            return Ok(Some(JoinToken::Bootstrap(token)));
        }
        if let Ok(token) = text.parse() {
            return Ok(Some(JoinToken::Regular(token)));
        }

        let remedy = "paste the whole token that `mesh token generate` or `mesh token create` printed";
        Err(ConfigError { field: "joinToken", value: "the value".into(), remedy })
    }

    /// Validates `joinToken` and `joinAddresses`.
    ///
    /// # Errors
    /// Returns the first invalid setting.
    pub fn check_join(&self) -> Result<(), ConfigError> {
        let addresses = &self.join_addresses;
        let invalid = |value: String, remedy| Err(ConfigError { field: "joinAddresses", value, remedy });

        // A token has the syntax of a host name. It would be logged, and sent to the DNS server.
        if addresses.iter().any(|address| address.contains("meshboot1.") || address.parse::<Token>().is_ok()) {
            return invalid("a token".into(), "put it in joinToken");
        }
        if let Some(address) = addresses.iter().find(|address| host_and_port(address).is_none()) {
            return invalid(format!("{address:?}"), "write HOST or HOST:PORT, with the control port (7443 by default)");
        }
        if addresses.len() > ADDRESSES_MAX {
            return invalid(format!("a list of {}", addresses.len()), "list at most 16 machines; three are enough");
        }

        match self.parse_join_token()? {
            None if !addresses.is_empty() => {
                let remedy = "joinAddresses needs a token from `mesh token generate` or `mesh token create`";
                Err(ConfigError { field: "joinToken", value: "an empty value".into(), remedy })
            }
            Some(JoinToken::Bootstrap(_)) if addresses.len() < SEEDS_MIN => invalid(
                format!("{addresses:?}"),
                "list at least two machines, because a single one would create a second cluster after its reinstallation",
            ),
            Some(JoinToken::Regular(_)) if addresses.is_empty() => {
                invalid("an empty list".into(), "joinToken needs the addresses of some members")
            }
            _ => Ok(()),
        }
    }
}

/// Splits an entry of `joinAddresses`. Returns `None` unless it is a DNS name or an IP address, with an optional port.
pub fn host_and_port(address: &str) -> Option<(String, u16)> {
    if let Ok(socket) = address.parse::<SocketAddr>() {
        return (socket.port() != 0).then(|| (socket.ip().to_string(), socket.port()));
    }

    let unbracketed = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(address);
    if let Ok(ip) = unbracketed.parse::<IpAddr>() {
        return Some((ip.to_string(), CONTROL_PORT));
    }

    let (host, port) = match address.split_once(':') {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (address, CONTROL_PORT),
    };
    let is_name = !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    (is_name && port != 0).then(|| (host.into(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOOTSTRAP: &str = "meshboot1.ppmz4lbn.aaaqeayeaudaocajbifqydiob4";
    const REGULAR: &str = "mesh1.a4dqobyha4dqobyha4dqobyha4.aebagbaf.aaaqeayeaudaocajbifqydiob4";

    #[test]
    fn names_the_invalid_setting_without_showing_the_token() {
        let cases: [(&str, &[&str], Option<&str>); 10] = [
            ("", &[], None),
            (BOOTSTRAP, &["a", "b"], None),
            (REGULAR, &["a"], None),
            ("", &["a", "b"], Some("joinToken")),
            (&BOOTSTRAP[1..], &["a", "b"], Some("joinToken")),
            (BOOTSTRAP, &["a"], Some("joinAddresses")),
            (REGULAR, &[], Some("joinAddresses")),
            (BOOTSTRAP, &["a", "https://b:6443"], Some("joinAddresses")),
            (BOOTSTRAP, &["a", BOOTSTRAP], Some("joinAddresses")),
            (BOOTSTRAP, &["a"; ADDRESSES_MAX + 1], Some("joinAddresses")),
        ];

        for (token, addresses, field) in cases {
            let join_addresses = addresses.iter().map(ToString::to_string).collect();
            let config = Config { join_token: SecretText(token.into()), join_addresses, ..Config::default() };

            let error = config.check().err();
            assert!(!format!("{error:?} {:?}", config.join_token).contains("aaaqeaye"));
            assert_eq!(error.map(|error| error.field), field, "{addresses:?}");
        }
    }

    #[test]
    fn address_defaults_to_the_control_port() {
        let cases = [
            ("n1", Some(("n1", 7443))),
            ("n1.example.test:17443", Some(("n1.example.test", 17443))),
            ("10.0.0.1", Some(("10.0.0.1", 7443))),
            ("fd00::1", Some(("fd00::1", 7443))),
            ("[fd00::1]", Some(("fd00::1", 7443))),
            ("[fd00::1]:80", Some(("fd00::1", 80))),
            ("", None),
            ("n1:", None),
            ("n1:0", None),
            ("n1 n2", None),
            ("10.0.0.1/24", None),
        ];

        for (address, expected) in cases {
            assert_eq!(host_and_port(address), expected.map(|(host, port)| (host.to_owned(), port)), "{address}");
        }
    }
}
