//! Reads and follows the networks that this machine uses outside the cluster.

use std::io;
use std::time::Duration;

use dns::Upstream;
use membership_core::ranges::host::{HostNetwork, Usage};
use membership_core::reachability::is_private;
use net_cluster::host::AddressMonitor;
use tokio::time::{Instant, sleep};

/// The second file lists the servers behind systemd-resolved's stub.
const RESOLVER_FILES: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// How often the networks are read if netlink sends no notifications, or after an error.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Every pod that starts changes a route. A pause this many times as long as a reading bounds the cost.
const PAUSE_FACTOR: u32 = 100;

/// Bounds that pause, because a busy machine also reads slowly.
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// Returns the machine's networks and DNS servers, those most likely to conflict first.
pub fn read() -> io::Result<Vec<HostNetwork>> {
    let mut networks = net_pod::host_networks::all()?;

    for path in RESOLVER_FILES {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        for server in Upstream::from_resolv_conf(&text, &[]).servers {
            networks.push(HostNetwork {
                usage: Usage::Resolver,
                network: server.ip().into(),
                interface: String::new(),
            });
        }
    }

    networks.sort_by_key(|network| (!is_private(network.network.addr()), network.usage));
    Ok(networks)
}

/// Calls `publish` now and after changes of any address or route, including Mesh's own. Never returns.
pub async fn follow(publish: impl Fn(io::Result<Vec<HostNetwork>>)) {
    let monitor = AddressMonitor::open();
    loop {
        let started = Instant::now();
        let networks =
            tokio::task::spawn_blocking(net_pod::host_networks::all).await.map_err(io::Error::other).flatten();
        let has_failed = networks.is_err();
        publish(networks);
        sleep((started.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX)).await;

        let was_notified = match &monitor {
            Ok(monitor) if !has_failed => monitor.changed().await.is_ok(),
            _ => false,
        };
        if !was_notified {
            sleep(POLL_INTERVAL).await;
        }
    }
}
