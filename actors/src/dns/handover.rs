//! Keeps DNS working while one data plane replaces another, if one of them listens on port 53 itself (ADR 144).

use std::io;
use std::net::{IpAddr, SocketAddr};

use ::dns::Server;
use net_pod::services::conntrack::Conntrack;
use net_pod::services::{DNS_PORT, Nft};
use tracing::{debug, warn};

/// The kernel's lists of UDP sockets. See proc_net(5).
const SOCKET_LISTS: [&str; 2] = ["/proc/thread-self/net/udp", "/proc/thread-self/net/udp6"];

/// Stops the node's server, and leaves the queries to its successor.
pub(super) async fn hand_over(server: Server) {
    if !must_remove_redirect(&server) {
        return server.shutdown().await;
    }

    let addresses: Vec<IpAddr> = server.addresses().iter().map(SocketAddr::ip).collect();
    if let Err(error) = Nft::default().remove_dns_redirect(&addresses).await {
        debug!(%error, "failed to remove the DNS redirect; it may not have been installed");
    }
    retire(server).await;
}

/// Stops a server that new clients no longer reach, and deletes its conntrack entries. They would otherwise lead a
/// client to the closed port, if it keeps its socket or gets the port of an earlier query.
pub(super) async fn retire(server: Server) {
    let sockets = server.addresses().to_vec();

    // A busy node has thousands of entries, and deleting them takes a while. The server must still respond to the
    // clients that they lead to it in the meantime.
    delete_flows(sockets.clone(), Conntrack::delete_answered_udp_to).await;
    server.shutdown().await;
    delete_flows(sockets, Conntrack::delete_udp_of).await;
}

async fn delete_flows(sockets: Vec<SocketAddr>, delete: fn(&mut Conntrack, &[SocketAddr]) -> io::Result<usize>) {
    let deleted = tokio::task::spawn_blocking(move || delete(&mut Conntrack::open()?, &sockets)).await;
    if let Err(error) = deleted.map_err(io::Error::other).flatten() {
        warn!(%error, "failed to delete the conntrack entries of the previous DNS port");
    }
}

/// Returns whether the successor may listen only on port 53.
fn must_remove_redirect(server: &Server) -> bool {
    let Some(own) = server.addresses().first().filter(|own| own.port() != DNS_PORT) else { return false };

    let sockets: String = SOCKET_LISTS.into_iter().flat_map(std::fs::read_to_string).collect();
    if count_sockets(&sockets, *own) > 1 {
        // The successor already shares this server's port.
        return false;
    }

    // If another program has port 53, it must not get the cluster's queries, and every release uses the redirect.
    server.addresses().iter().all(|own| Server::can_listen(SocketAddr::new(own.ip(), DNS_PORT)))
}

/// Counts the sockets with a local address. The kernel prints it in 32-bit words of the machine's byte order.
fn count_sockets(list: &str, address: SocketAddr) -> usize {
    let octets = match address.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let words: String = octets.as_chunks().0.iter().map(|word| format!("{:08X}", u32::from_ne_bytes(*word))).collect();

    list.matches(&format!(": {words}:{:04X} ", address.port())).count()
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    #[test]
    fn counts_a_server_but_not_its_clients() {
        for (any_port, list) in ["127.0.0.1:0", "[::1]:0"].into_iter().zip(SOCKET_LISTS) {
            let server = UdpSocket::bind(any_port).unwrap();
            let address = server.local_addr().unwrap();
            let client = UdpSocket::bind(any_port).unwrap();
            client.connect(address).unwrap();

            assert_eq!(count_sockets(&std::fs::read_to_string(list).unwrap(), address), 1);
        }
    }
}
