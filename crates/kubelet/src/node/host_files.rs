//! Reads the host's `resolv.conf` and `hosts`, from which the pods' own files are derived. DHCP and VPN clients change
//! them at any time, often just after boot.

use std::net::IpAddr;
use std::sync::Arc;

use crate::node::node_info::SharedNodeInfo;

const RESOLV_CONF: &str = "/etc/resolv.conf";

/// The file in which systemd-resolved lists its upstream servers.
const RESOLVED_UPSTREAM_CONF: &str = "/run/systemd/resolve/resolv.conf";

/// Updates `node_info` with the files' current contents.
pub fn refresh(node_info: &SharedNodeInfo) {
    refresh_with(node_info, |path| std::fs::read_to_string(path).unwrap_or_default());
}

fn refresh_with(node_info: &SharedNodeInfo, read: impl Fn(&str) -> String) {
    let resolv_conf = resolv_conf(&read);
    let hosts = read("/etc/hosts");

    let mut node_info = node_info.write();
    if node_info.resolv_conf != resolv_conf || node_info.hosts != hosts {
        let changed = Arc::make_mut(&mut node_info);
        changed.resolv_conf = resolv_conf;
        changed.hosts = hosts;
    }
}

/// Returns the host's resolver configuration. A loopback stub resolver is unreachable from pods, so its upstream
/// servers are used instead.
fn resolv_conf(read: impl Fn(&str) -> String) -> String {
    let host_conf = read(RESOLV_CONF);
    if !is_loopback_stub(&host_conf) {
        return host_conf;
    }

    let upstream_conf = read(RESOLVED_UPSTREAM_CONF);
    if upstream_conf.is_empty() { host_conf } else { upstream_conf }
}

fn is_loopback_stub(resolv_conf: &str) -> bool {
    let entries = resolv_conf.lines().filter_map(|line| line.trim().strip_prefix("nameserver"));
    let servers: Vec<IpAddr> = entries.filter_map(|entry| entry.trim().parse().ok()).collect();

    !servers.is_empty() && servers.iter().all(IpAddr::is_loopback)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_changes_and_bypasses_loopback_stub_resolver() {
        let node_info = SharedNodeInfo::default();
        let check = |own: &str, behind: &str, expect: &str| {
            refresh_with(&node_info, |path| if path == RESOLV_CONF { own.to_owned() } else { behind.to_owned() });
            assert_eq!(node_info.get().resolv_conf, expect);
        };
        check("nameserver 127.0.0.53\n", "nameserver 192.0.2.1\n", "nameserver 192.0.2.1\n");
        check("nameserver 192.0.2.2\n", "nameserver 192.0.2.1\n", "nameserver 192.0.2.2\n");
        check("nameserver 127.0.0.1\n", "", "nameserver 127.0.0.1\n");
        check("", "nameserver 192.0.2.1\n", "");
    }
}
