//! Resolves the addresses that `mesh join` was given.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use http::Uri;
use node_base::config::join::CONTROL_PORT;
use node_base::data_dir::state::MachineState;

/// The default port of the API, through which k3s and kubeadm join.
const API_PORT: u16 = 6443;

/// How long an existing member waits for DNS. With the line down, a resolver takes ten seconds or more for each name.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

/// Resolves `HOST[:PORT]` and URLs. An existing member skips those that fail, because it has stored the members'
/// addresses, and containers repeat the join command at every start.
pub(super) fn join_addresses(arguments: &[String], data_dir: &Path) -> Result<Vec<SocketAddr>> {
    let mut addresses = Vec::new();
    for argument in arguments {
        addresses.extend(candidates(argument).with_context(|| {
            format!("invalid address {argument:?}: expected ADDRESS:PORT, as printed by `mesh token create`")
        })?);
    }

    let is_member = MachineState::is_member_at(data_dir);
    let deadline = Instant::now() + MEMBER_TIMEOUT;
    let mut resolved = Vec::new();

    for address in &addresses {
        if !is_member {
            resolved.extend(look_up(address)?);
            continue;
        }

        match look_up_until(address, deadline) {
            Ok(found) => resolved.extend(found),
            Err(error) => tracing::warn!("{error:#}; this node is already a member and starts without that address"),
        }
    }
    Ok(resolved)
}

/// Returns the addresses that an argument may stand for. A guess is safe, because the token identifies the cluster.
fn candidates(argument: &str) -> Option<Vec<String>> {
    let at = |host: &str, port: u16| format!("{host}:{port}");

    if argument.contains('/') {
        let url = argument.parse::<Uri>().ok().filter(|url| url.scheme().is_some())?;
        let host = url.host().filter(|host| !host.is_empty())?;
        let other_port = url.port_u16().filter(|port| ![API_PORT, CONTROL_PORT].contains(port));
        return Some(other_port.into_iter().chain([CONTROL_PORT]).map(|port| at(host, port)).collect());
    }

    Some(match argument.strip_suffix(&format!(":{API_PORT}")) {
        // A member may really listen on that UDP port.
        Some(host) if argument.parse::<IpAddr>().is_err() => vec![argument.to_owned(), at(host, CONTROL_PORT)],
        _ if argument.ends_with(']') => vec![at(argument, CONTROL_PORT)],
        _ => vec![argument.to_owned()],
    })
}

fn look_up(address: &str) -> Result<Vec<SocketAddr>> {
    let is_bare = !address.contains(':') || address.parse::<IpAddr>().is_ok();
    let found = if is_bare { (address, CONTROL_PORT).to_socket_addrs() } else { address.to_socket_addrs() };

    Ok(found.with_context(|| format!("cannot resolve {address:?} as the ADDRESS:PORT of a member"))?.collect())
}

/// The system's resolver cannot be cancelled, so it runs in a thread that is left to finish.
fn look_up_until(address: &str, deadline: Instant) -> Result<Vec<SocketAddr>> {
    let (sender, outcome) = mpsc::sync_channel(1);
    let name = address.to_owned();
    std::thread::spawn(move || drop(sender.send(look_up(&name))));

    let remaining = deadline.saturating_duration_since(Instant::now());
    outcome.recv_timeout(remaining).ok().with_context(|| format!("timed out resolving {address:?}"))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_of_the_api_leads_to_the_control_port() {
        let rows = [
            ("https://n1:6443", Some("n1:7443")),
            ("https://n1/", Some("n1:7443")),
            ("https://[fd00::1]:6443", Some("[fd00::1]:7443")),
            ("https://n1:8443", Some("n1:8443 n1:7443")),
            ("n1:6443", Some("n1:6443 n1:7443")),
            ("n1:16443", Some("n1:16443")),
            ("fd00::6443", Some("fd00::6443")),
            ("[fd00::1]", Some("[fd00::1]:7443")),
            ("10.0.0.1/24", None),
            ("https://:6443", None),
        ];

        for (argument, expected) in rows {
            assert_eq!(candidates(argument).map(|found| found.join(" ")).as_deref(), expected, "{argument}");
        }
    }

    #[test]
    fn only_an_existing_member_starts_without_an_address() {
        let data_dir = tempfile::tempdir().unwrap();
        // The invalid port fails without a DNS query.
        let arguments = ["gone.invalid:port".to_owned()];
        assert!(join_addresses(&arguments, data_dir.path()).is_err());

        std::fs::write(data_dir.path().join(node_base::data_dir::MEMBERSHIP), "").unwrap();
        assert!(join_addresses(&arguments, data_dir.path()).unwrap().is_empty());
    }
}
