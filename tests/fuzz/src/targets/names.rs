//! DNS packets, API addresses and image references.

use std::sync::OnceLock;

use controllers::api_address::settings::Address;
use dns::Zone;

use super::{text, texts};
use crate::Target;

/// The maximum size of a UDP response.
const UDP_MAX: usize = 1232;

/// A DNS query against an empty zone. The parser for plain queries must agree with hickory.
pub(super) const PACKET: Target = Target {
    name: "DNS packet",
    run: |bytes| {
        static ZONE: OnceLock<Zone> = OnceLock::new();
        let zone = ZONE.get_or_init(|| Zone::new("cluster.local"));
        if let Some(response) = dns::server::fuzz::answer(zone, bytes) {
            assert!((12..=UDP_MAX).contains(&response.len()), "a response of {} bytes", response.len());
        }
    },
    seeds: || {
        let head = |more: u8| [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, more];
        let name = b"\x03web\x07default\x03svc\x07cluster\x05local\x00";
        let plain = [&head(0)[..], name, &[0, 1, 0, 1]].concat();
        // One query with EDNS, and one with a compression pointer loop.
        let edns = [&head(1)[..], name, &[0, 33, 0, 1], &[0, 0, 41, 4, 208, 0, 0, 128, 0, 0, 0]].concat();
        let ring = [&head(0)[..], &[0xc0, 12, 0, 1, 0, 1]].concat();

        // A pod's name has an address even in an empty zone.
        let pod = b"\x0810-1-0-1\x07default\x03pod\x07cluster\x05local\x00";
        let option = [0, 0, 41, 4, 208, 0, 0, 0, 0, 0, 12, 0, 10, 0, 8];
        let cookie = [&head(1)[..], pod, &[0, 1, 0, 1], &option, &[7; 8]].concat();
        vec![plain, edns, ring, cookie]
    },
};

/// The API's stable address, which must be stable under normalization.
pub(super) const API_ADDRESS: Target = Target {
    name: "API address",
    run: |bytes| {
        if let Ok(address) = text(bytes).parse::<Address>() {
            assert_eq!(address.to_string().parse(), Ok(address));
        }
    },
    seeds: || texts(&["10.0.0.1:443", "[::ffff:10.0.0.1]:1", "fd00::1", "API.example.com."]),
};

/// Image references, which must be stable under normalization.
pub(super) const IMAGE: Target = Target {
    name: "image reference",
    run: |bytes| {
        let Some(whole) = container_runtime::fuzz::reference(&text(bytes)) else { return };
        assert_eq!(container_runtime::fuzz::reference(&whole).as_ref(), Some(&whole));
    },
    seeds: || {
        let digest = format!("a.example/b@sha256:{}", "0f".repeat(32));
        texts(&["nginx", "registry.example:5000/team/app:1.2", "[::1]:5000/a/b_c--d:e", &digest])
    },
};

/// The names of users, SELinux contexts and shims, in the files that hold them.
pub(super) const CONTAINER_FILES: Target = Target {
    name: "container files",
    run: |bytes| container_runtime::fuzz::container_files(&text(bytes)),
    seeds: || {
        texts(&[
            "web:x:33:44::/:/bin/sh\nlogs:x:7:web,other\n",
            "process = \"u:r:container_t:s0\"\nfile = \"u:object_r:container_file_t:s0\"\n",
            "containerd-shim-runc-v2\0-namespace\0mesh\0-id\0a\0-address\0/s\0",
        ])
    },
};
