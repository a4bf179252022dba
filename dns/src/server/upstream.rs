//! The upstream servers for names outside the cluster zone. See resolv.conf(5).

use std::net::{IpAddr, SocketAddr};

/// Maximum servers read from a file, the same as in libc resolvers.
const SERVERS_MAX: usize = 3;

/// The standard DNS port.
const PORT: u16 = 53;

/// Servers to forward to, in order of preference. If it is empty, only the cluster zone is served.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Upstream {
    /// The servers' addresses.
    pub servers: Vec<SocketAddr>,
}

impl Upstream {
    /// Parses the `nameserver` lines of a `resolv.conf`, skipping the addresses in `own`.
    #[must_use]
    pub fn from_resolv_conf(text: &str, own: &[IpAddr]) -> Self {
        let address = |line: &str| {
            let mut fields = line.split_ascii_whitespace();
            if fields.next()? != "nameserver" {
                return None;
            }
            fields.next()?.parse::<IpAddr>().ok()
        };

        let servers = text.lines().filter_map(address).filter(|ip| !own.contains(ip));
        Self { servers: servers.take(SERVERS_MAX).map(|ip| SocketAddr::new(ip, PORT)).collect() }
    }

    /// Removes the server's own addresses, so that it never queries itself.
    pub(super) fn without(&self, own: &[SocketAddr]) -> Self {
        Self { servers: self.servers.iter().filter(|server| !own.contains(server)).copied().collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_nameservers_except_own() {
        let text = "# nameserver 1.1.1.1\nsearch x\nnameserver 10.43.0.10\nnameserver 192.0.2.1\nnameserver fe80::1%eth0\n\
                    nameserver\t2001:db8::1\nnameserver 192.0.2.2\nnameserver 192.0.2.3\n";
        let own = ["10.43.0.10".parse().expect("an address")];

        let found = Upstream::from_resolv_conf(text, &own).servers;
        let actual: Vec<String> = found.iter().map(ToString::to_string).collect();
        assert_eq!(actual, ["192.0.2.1:53", "[2001:db8::1]:53", "192.0.2.2:53"]);
        assert_eq!(Upstream::from_resolv_conf("", &own), Upstream::default());
    }
}
