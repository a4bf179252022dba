//! Tests pod networking in real namespaces. Each test simulates a node in its own namespace. Requires root.

use std::fs;
use std::net::{TcpListener, TcpStream};

use super::*;
use crate::netlink::{Netlink, Veth};
use crate::testing::lab::{Machine, parse};

/// A node with pods.
struct Node {
    machine: Machine,
    network: PodNetwork,
    config: PodNetworkConfig,
    runtime: tokio::runtime::Runtime,
    _dir: tempfile::TempDir,
}

impl Node {
    fn start(ranges: &[&str]) -> Self {
        let machine = Machine::new();
        let dir = tempfile::tempdir().unwrap();
        let config = PodNetworkConfig {
            ranges: ranges.iter().map(|range| range.parse().unwrap()).collect(),
            state_dir: dir.path().join("state"),
            mtu: 1280,
        };
        let network = machine.run(|| PodNetwork::open(config.clone()).unwrap());
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        Self { machine, network, config, runtime, _dir: dir }
    }

    fn attach(&self, uid: &str) -> Attachment {
        self.runtime.block_on(self.network.attach(uid)).unwrap()
    }

    fn detach(&self, uid: &str) {
        self.runtime.block_on(self.network.detach(uid)).unwrap();
    }

    fn pod(&self, uid: &str) -> (Machine, Vec<IpAddr>) {
        let attachment = self.attach(uid);
        (Machine::mounted(&attachment.netns), attachment.addresses)
    }

    /// Reopens the network as a restarted process would.
    fn reopen(&mut self) {
        self.network = self.machine.run(|| PodNetwork::open(self.config.clone()).unwrap());
    }

    fn uids(&self) -> Vec<String> {
        self.network.attached().into_iter().map(|(uid, _)| uid).collect()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.runtime.block_on(self.network.dismantle()).unwrap();
    }
}

#[test]
fn pods_reach_each_other_their_node_and_themselves() {
    let node = Node::start(&["10.42.1.0/24", "fd42:1::/64"]);
    let (a, a_addresses) = node.pod("a");
    let (b, b_addresses) = node.pod("b");
    assert_eq!(b_addresses, [parse("10.42.1.3"), parse("fd42:1::3")]);

    for (own, address) in a_addresses.iter().zip(b_addresses) {
        assert_eq!(a.datagram(None, &b, address, 1000), Some(*own));
        assert_eq!(a.datagram(None, &b, address, 20_000), Some(*own), "fragmented datagram");
        assert_eq!(a.stream(&b, address, 1 << 20).unwrap(), *own);
        assert_eq!(a.datagram(None, &a, *own, 1000), Some(*own), "itself");
    }

    // The node needs an address to listen on. A real node has several.
    for (own, address) in a_addresses.iter().zip([parse("192.0.2.1"), parse("2001:db8::1")]) {
        node.machine.add_address("lo", address);
        assert_eq!(a.stream(&node.machine, address, 1000).unwrap(), *own);
        assert_eq!(node.machine.stream(&a, *own, 1000).unwrap(), address);
    }
}

/// Returns the congestion control of both ends of a connection.
fn controls(from: &Machine, to: &Machine, address: IpAddr) -> [String; 2] {
    let listener = to.run(|| TcpListener::bind((address, 0)).unwrap());
    let client = from.run(|| TcpStream::connect(listener.local_addr().unwrap()).unwrap());
    [client, listener.accept().unwrap().0].map(|stream| {
        let name = socket2::SockRef::from(&stream).tcp_congestion().unwrap();
        String::from_utf8(name).unwrap().trim_end_matches('\0').to_owned()
    })
}

#[test]
fn congestion_control_applies_only_inside_cluster() {
    let node = Node::start(&["10.42.1.0/24", "fd42:1::/64"]);
    let within: Vec<IpNet> = ["10.42.0.0/16", "fd42::/16"].map(|range| range.parse().unwrap()).into();
    let own = fs::read_to_string("/proc/sys/net/ipv4/tcp_congestion_control").unwrap().trim().to_owned();
    let outside = parse("192.0.2.1");
    node.machine.add_address("lo", outside);

    // Every kernel has reno, and almost none uses it by default.
    for (row, (control, expect)) in [(Some("reno"), "reno"), (Some("unknown"), &own), (None, &own)].iter().enumerate() {
        let congestion = Congestion { control: control.map(str::to_owned), within: within.clone() };
        let refused = [(); 2].map(|()| node.network.set_congestion(&congestion).is_err());
        assert_eq!(refused, [*control == Some("unknown"), false], "the error is reported once");

        let (a, _) = node.pod(&format!("a{row}"));
        let (b, addresses) = node.pod(&format!("b{row}"));
        addresses.iter().for_each(|address| assert_eq!(controls(&a, &b, *address), [*expect; 2], "{control:?}"));
        assert_eq!(controls(&a, &node.machine, outside)[0], own);
    }
}

#[test]
fn drops_spoofed_pod_source_address() {
    let node = Node::start(&["10.42.1.0/24"]);
    let (a, own) = node.pod("a");
    let (b, other) = node.pod("b");
    let forged = parse("10.42.1.77");
    a.add_address("eth0", forged);

    assert_eq!(a.datagram(Some(own[0]), &b, other[0], 100), Some(own[0]));
    assert_eq!(a.datagram(Some(forged), &b, other[0], 100), None);
}

#[test]
fn attach_and_detach_are_idempotent() {
    let node = Node::start(&["10.42.1.0/29"]);
    let first = node.attach("a");
    assert_eq!(node.attach("a"), first);

    node.detach("a");
    node.detach("a");
    node.detach("never-there");
    assert!(node.uids().is_empty() && !first.netns.exists());

    assert_eq!(node.attach("a"), first, "a recreated sandbox keeps its address");
}

#[test]
fn a_restarted_process_finds_all_pods() {
    let mut node = Node::start(&["10.42.1.0/24", "fd42:1::/64"]);
    let a = node.attach("a");
    node.attach("b");
    node.detach("b");

    node.reopen();
    assert_eq!(node.network.attached(), [("a".to_owned(), a.clone())]);

    fs::remove_file(node.config.state_dir.join(ledger_file::FILE)).unwrap();
    node.reopen();
    assert_eq!(node.network.attached(), [("a".to_owned(), a)], "the kernel's state is enough");
}

#[test]
fn cleans_up_after_reboot() {
    let mut node = Node::start(&["10.42.1.0/24"]);
    let gone = node.attach("gone");

    // A reboot removes the mount but not always the file.
    nix::mount::umount(&gone.netns).unwrap();
    node.reopen();
    assert!(node.uids().is_empty() && !gone.netns.exists());

    assert_ne!(node.attach("faster").addresses, gone.addresses);
    let (pod, addresses) = node.pod("gone");
    assert_eq!(addresses, gone.addresses);

    node.machine.add_address("lo", parse("192.0.2.1"));
    assert!(pod.stream(&node.machine, parse("192.0.2.1"), 10).is_ok());
}

#[test]
fn repairs_damaged_attachment() {
    let node = Node::start(&["10.42.1.0/24"]);
    let (a, addresses) = node.pod("a");
    node.machine.add_address("lo", parse("192.0.2.1"));

    a.run(|| {
        let mut netlink = Netlink::open().unwrap();
        let link = netlink.link("eth0").unwrap().unwrap();
        netlink.delete_link(link).unwrap();
    });
    assert!(a.stream(&node.machine, parse("192.0.2.1"), 10).is_err());

    assert_eq!(node.pod("a").1, addresses);
    assert!(a.stream(&node.machine, parse("192.0.2.1"), 10).is_ok());
}

#[test]
fn deleted_unreachable_routes_come_back() {
    let node = Node::start(&["10.42.1.0/24", "fd42:1::/64"]);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_io().build().unwrap();
    let network = node.network.clone();
    runtime.spawn(async move { network.guard_routes().await });

    for range in &node.config.ranges {
        let routes = node.machine.flush_and_await_routes(*range);
        assert!(routes.starts_with("unreachable") && routes.contains("proto kernel"), "{routes}");
    }
}

#[test]
fn rejects_exhausted_cidr_and_invalid_uid() {
    let node = Node::start(&["10.42.1.0/30"]);
    node.attach("a");

    let attach = |uid| node.runtime.block_on(node.network.attach(uid)).unwrap_err();
    assert!(matches!(attach("b"), PodNetworkError::Exhausted { .. }));
    for uid in ["", ".", "..", "a/b", "../a", &"x".repeat(129)] {
        assert!(matches!(attach(uid), PodNetworkError::InvalidUid { .. }), "{uid}");
    }
    assert_eq!(node.uids(), ["a"]);
}

#[test]
fn many_pods_are_attached_at_once() {
    const PODS: u32 = 40;
    let node = Node::start(&["10.42.1.0/24", "fd42:1::/64"]);
    let uids: Vec<String> = (0..PODS).map(|pod| format!("pod-{pod}")).collect();
    let attached = node.runtime.block_on(futures::future::join_all(uids.iter().map(|uid| node.network.attach(uid))));

    let addresses: std::collections::BTreeSet<_> =
        attached.into_iter().flat_map(|attached| attached.unwrap().addresses).collect();
    assert_eq!(addresses.len(), 2 * PODS as usize, "no address is allocated twice");
}

#[test]
fn ipv6_range_is_added_while_other_links_come_and_go() {
    let node = Node::start(&["10.42.1.0/24"]);
    let ranges: Vec<IpNet> = ["10.42.1.0/24", "fd42:1::/64"].map(|range| range.parse().unwrap()).into();

    let churn = || {
        let mut netlink = Netlink::open().unwrap();
        let namespace = Namespace::current().unwrap();
        let pair = Veth { local: ("a0", [2; 6]), peer: ("b0", [6; 6]), namespace: namespace.as_fd(), mtu: 1500 };
        for _ in 0..50 {
            netlink.add_veth(&pair).unwrap();
            let link = netlink.link("a0").unwrap().unwrap();
            netlink.delete_link(link).unwrap();
        }
    };

    thread::scope(|scope| {
        let churn = scope.spawn(|| node.machine.run(churn));
        loop {
            node.runtime.block_on(node.network.add_ranges(ranges.clone())).unwrap();
            if churn.is_finished() {
                break;
            }
        }
    });

    assert_eq!(node.attach("a").addresses, [parse("10.42.1.2"), parse("fd42:1::2")]);
    assert_eq!(node.machine.run(|| fs::read_to_string("/proc/sys/net/ipv6/conf/lo/accept_ra").unwrap()), "2\n");
}

#[test]
fn vpn_routes_through_the_gateway_and_keeps_the_cluster_as_root() {
    let node = Node::start(&["10.42.1.0/24"]);
    node.network.set_congestion(&Congestion { control: None, within: vec!["10.42.0.0/16".parse().unwrap()] }).unwrap();
    let (vpn, _) = node.pod("vpn");
    let (other, addresses) = node.pod("other");

    assert_eq!(
        vpn.shell("ip route").lines().map(str::trim).collect::<Vec<_>>(),
        [
            "default via 10.42.1.1 dev eth0",
            "10.42.0.0/16 via 10.42.1.1 dev eth0",
            "10.42.1.0/25 via 10.42.1.1 dev eth0",
            "10.42.1.0/24 dev eth0 proto kernel scope link src 10.42.1.2",
            "10.42.1.128/25 via 10.42.1.1 dev eth0",
        ]
    );

    vpn.shell("ip route add default via 10.42.1.1 table 200; ip route add 192.0.2.1 via 10.42.1.1");
    vpn.shell("ip route replace blackhole default");

    vpn.stream(&other, addresses[0], 10).unwrap();
    for address in ["192.0.2.1", "10.42.1.1", "10.42.2.2"].map(parse) {
        node.machine.add_address("lo", address);
        vpn.stream(&node.machine, address, 10).unwrap();
    }

    vpn.shell("ip route add 10.42.1.0/24 dev eth0 table 200; ip rule add lookup 200");
    vpn.stream(&other, addresses[0], 10).unwrap();
}

#[test]
fn subnet_scan_adds_no_neighbour_entries_as_root() {
    let node = Node::start(&["10.42.1.0/24"]);
    let (scanner, _) = node.pod("scanner");
    let neighbours = || [&scanner, &node.machine].map(|machine| machine.shell("ip -4 neighbour"));
    let before = neighbours();

    let socket = scanner.run(|| std::net::UdpSocket::bind("0.0.0.0:0").unwrap());
    for address in node.config.ranges[0].hosts() {
        socket.send_to(b"?", (address, 9)).unwrap();
    }

    assert_eq!(neighbours(), before);
}

#[test]
fn ingress_address_is_no_broadcast_address_as_root() {
    let node = Node::start(&["10.42.1.0/24"]);
    node.machine.shell("ip address add 10.42.1.0/32 dev lo; echo 2 >/proc/sys/net/ipv4/conf/all/arp_ignore");

    // Older kernels add this route themselves.
    let (pod, _) = node.pod("a");
    pod.shell("ip route replace table local broadcast 10.42.1.0 dev eth0 proto kernel scope link src 10.42.1.2");
    node.attach("a");

    pod.stream(&node.machine, parse("10.42.1.0"), 10).unwrap();
}

#[test]
fn pod_of_an_earlier_release_keeps_working_as_root() {
    let mut node = Node::start(&["10.42.1.0/24"]);
    let (old, old_addresses) = node.pod("old");
    node.machine.shell(&format!("echo 0 >/proc/sys/net/ipv4/conf/{}/proxy_arp", host_link("old")));
    old.shell(
        "ip address flush dev eth0
         ip address add 10.42.1.2/32 dev eth0
         ip neighbour add 169.254.1.1 lladdr ee:ee:ee:ee:ee:ee dev eth0
         ip route add default via 169.254.1.1 dev eth0 onlink",
    );

    node.reopen();
    let (new, new_addresses) = node.pod("new");
    old.stream(&new, new_addresses[0], 10).unwrap();
    new.stream(&old, old_addresses[0], 10).unwrap();

    node.attach("old");
    node.reopen();
    assert_eq!(node.attach("old").addresses, old_addresses, "a repair leaves one address");
    old.stream(&new, new_addresses[0], 10).unwrap();
}

#[test]
fn host_end_has_an_ipv4_address_that_is_never_a_source() {
    let node = Node::start(&["10.42.1.0/24"]);
    node.machine.add_address("lo", parse("192.0.2.1"));
    let (pod, addresses) = node.pod("a");

    assert!(node.machine.shell(&format!("ip -4 address show dev {}", host_link("a"))).contains("inet "));
    assert_eq!(node.machine.datagram(None, &pod, addresses[0], 1), Some(parse("192.0.2.1")));
}
