//! Resolves the addresses that `mesh join` was given.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

/// The default control port, used for addresses without a port.
const CONTROL_PORT: u16 = 7443;

/// How long an existing member waits for DNS. With the line down, a resolver takes ten seconds or more for each name.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

/// Resolves `ADDRESS[:PORT]` arguments. An existing member skips those that fail, because it has stored the members'
/// addresses, and containers repeat the join command at every start.
pub(super) fn join_addresses(arguments: &[String], data_dir: &Path) -> Result<Vec<SocketAddr>> {
    for address in arguments {
        ensure!(
            !address.contains('/'),
            "invalid address {address:?}: expected ADDRESS:PORT, as printed by `mesh token create`"
        );
    }

    let is_member = data_dir.join(actors::data_dir::MEMBERSHIP).exists();
    let deadline = Instant::now() + MEMBER_TIMEOUT;
    let mut resolved = Vec::new();

    for address in arguments {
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
    fn only_an_existing_member_starts_without_an_address() {
        let data_dir = tempfile::tempdir().unwrap();
        // The invalid port fails without a DNS query.
        let arguments = ["gone.invalid:port".to_owned()];
        assert!(join_addresses(&arguments, data_dir.path()).is_err());

        std::fs::write(data_dir.path().join(actors::data_dir::MEMBERSHIP), "").unwrap();
        assert!(join_addresses(&arguments, data_dir.path()).unwrap().is_empty());
    }
}
