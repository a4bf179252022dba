//! Messages between nodes before authentication, and the framing that carries all messages.

use net_cluster::{BootstrapToken, Channel, Token};

use super::{text, texts, wait};
use crate::Target;

/// Frames of a channel.
pub(super) const FRAMES: Target = Target {
    name: "frames between nodes",
    run: |bytes| {
        let mut channel = Channel::new(std::io::Cursor::new(bytes.to_vec()), tokio::io::sink());
        wait(async { while let Ok(Some(_)) = channel.receive().await {} });
    },
    seeds: || vec![[&3u32.to_le_bytes()[..], b"abc", &0u32.to_le_bytes(), &1u32.to_le_bytes(), b"z"].concat()],
};

/// Join requests and replies.
pub(super) const JOIN: Target = Target {
    name: "join request and reply",
    run: |bytes| {
        let _ = net_cluster::fuzz::join_request(bytes);
        let _ = net_cluster::fuzz::join_reply(bytes);
    },
    seeds: || vec![vec![0; 96], vec![1; 96]],
};

/// Join tokens.
pub(super) const JOIN_TOKEN: Target = Target {
    name: "join token",
    run: |bytes| {
        if let Ok(token) = text(bytes).parse::<Token>() {
            assert!(token.to_string().starts_with("mesh1."), "a parsed token keeps its prefix");
        }
        if let Ok(token) = text(bytes).parse::<BootstrapToken>() {
            assert!(token.to_string().parse::<BootstrapToken>().is_ok(), "a printed token parses again");
        }
    },
    seeds: || {
        let part = |letters: usize| "a".repeat(letters);
        let token = format!("mesh1.{}.{}.{}", part(52), part(16), part(26));
        texts(&[&token, "meshboot1.ppmz4lbn.aaaqeayeaudaocajbifqydiob4", "mesh1...", "mesh2.a.b.c"])
    },
};

/// Pod packets from another node, which are coalesced for the kernel.
pub(super) const PODS_PACKETS: Target = Target {
    name: "pods' packets",
    run: net_pod::fuzz::pods_packets,
    seeds: || {
        // Mid-flow TCP segments of 20 bytes each, over IPv4 and IPv6.
        let tcp = |sequence: u8| [0, 80, 0, 81, 0, 0, 0, sequence, 0, 0, 0, 9, 0x50, 0x10, 1, 0, 0, 0, 0, 0];
        let v4 = [0x45, 0, 0, 60, 0, 0, 0x40, 0, 64, 6, 0, 0, 10, 42, 1, 2, 10, 42, 2, 2];
        let v6: Vec<u8> = [0x60, 0, 0, 0, 0, 40, 6, 64].into_iter().chain([1; 32]).collect();
        let packets = |network: &[u8]| -> Vec<u8> {
            let of = |number: u8| [network, &tcp(number * 20), &[number; 20]].concat();
            let length = network.len() as u8 + 40;
            [0, length].into_iter().chain((0..4).flat_map(of)).collect()
        };
        vec![packets(&v4), packets(&v6)]
    },
};

/// A row of a pod's socket table in `/proc`.
pub(super) const SOCKET_ROW: Target = Target {
    name: "socket table rows",
    run: |bytes| _ = controllers::verdict::sockets::parse_listener(&String::from_utf8_lossy(bytes)),
    seeds: || {
        let row = |address: &str| format!("   0: {address}:0050 {address}:0000 0A").into_bytes();
        vec![row("0100007F"), row("0000000000000000FFFF00000100007F")]
    },
};

/// The messages that accompany sockets passed between a node's two processes.
pub(super) const NOTES: Target = Target {
    name: "socket handoff messages",
    run: |bytes| _ = net_pod::fuzz::note(bytes),
    seeds: || {
        let voters = ["192.0.2.1:6443", "[2001:db8::1]:6443"].map(|address| address.parse());
        vec![net_pod::fuzz::note_of(voters.into_iter().flatten().collect()), vec![0, 0], vec![0, 4, 1]]
    },
};

pub(super) const NEIGHBOUR_MESSAGE: Target = Target {
    name: "ARP and neighbour discovery",
    run: net_pod::fuzz::neighbour_message,
    seeds: || {
        let arp = |operation| [&[0; 12][..], &[8, 6, 0, 1, 8, 0, 6, 4, 0, operation], &[0; 20]].concat();
        let ndp = |kind| [&[kind, 0, 0, 0, 0x60][..], &[0; 19], &[2, 1], &[2; 6], &[14, 1], &[0x4e; 6]].concat();
        vec![arp(1), arp(2), ndp(135), ndp(136)]
    },
};

/// The kernel's reports of nftables changes, whose names come from other programs.
pub(super) const RULESET_NOTIFICATION: Target = Target {
    name: "nftables notifications",
    run: |bytes| _ = net_pod::fuzz::ruleset_changes(bytes),
    seeds: || {
        let header = [&[48, 0, 0, 0, 8, 10][..], &[0; 10], &[2, 0, 0, 0]].concat();
        let deleted_rule = [&header[..], b"\x0b\0\x01\0filter\0\0", b"\x10\0\x02\0DOCKER-USER\0"].concat();
        vec![deleted_rule.repeat(2)]
    },
};

/// Subnet announcements, which any host on the subnet can send to the control port.
pub(super) const ANNOUNCEMENT: Target = Target {
    name: "subnet announcement",
    run: |bytes| _ = net_cluster::fuzz::announcement(bytes),
    seeds: || vec![[[9, 1, 0x1d, 0x13].as_slice(), &[7; 24]].concat()],
};

/// Signed gossip records, which any member can forward.
pub(super) const GOSSIP_RECORD: Target = Target {
    name: "gossip record",
    run: |bytes| _ = net_cluster::fuzz::gossip_entry(bytes),
    seeds: || vec![net_cluster::fuzz::GOSSIP_RECORD.into()],
};

/// The frames of a gossip link.
pub(super) const GOSSIP_FRAME: Target = Target {
    name: "gossip frame",
    run: |bytes| _ = net_cluster::fuzz::gossip_message(bytes),
    seeds: || vec![net_cluster::fuzz::GOSSIP_SYN.into(), vec![0x53, 0xb0, 0, 1, 0, 0, 2, 1, 0, 2, 0]],
};

/// The router's datagrams and TCP frames, which any host can send to either port.
pub(super) const ROUTED: Target = Target {
    name: "router datagram",
    run: |bytes| _ = net_cluster::fuzz::routed(bytes),
    seeds: || vec![vec![10; 40], vec![2, 0, 2, 1, 0, 192, 0, 2, 1, 80], vec![0, 5, 0, 2, 1, 2, 3, 4, 5], vec![0; 34]],
};

/// The second frame of a join request or response.
pub(super) const JOIN_DETAILS: Target = Target {
    name: "join details",
    run: |bytes| _ = net_cluster::fuzz::join_details(bytes),
    seeds: || {
        let request = br#"{"features":5,"dialed":"203.0.113.1:7443","source":"192.168.1.2"}"#;
        vec![request.to_vec(), br#"{"0000000000000007":{"barrier":"nat","public":["[::1]:1"]}}"#.to_vec()]
    },
};
