//! Files of the host that the kubelet parses.

use kubelet::volumes::mount_table::MountEntry;
use kubelet_core::volume::ResolvConf;

use super::{text, texts};
use crate::Target;

pub(super) const RESOLV_CONF: Target = Target {
    name: "resolv.conf",
    run: |bytes| {
        let parsed = ResolvConf::parse(&text(bytes));
        assert_eq!(ResolvConf::parse(&parsed.to_string()), parsed, "a resolver configuration round-trips");
    },
    seeds: || texts(&["# comment\nsearch a. .\nnameserver 192.0.2.1\noptions ndots:1 rotate ndots:2\n"]),
};

/// Containers choose the paths of `subPath` mounts, which appear in the table.
pub(super) const MOUNT_TABLE: Target = Target {
    name: "mount table",
    run: |bytes| drop(MountEntry::parse(bytes)),
    seeds: || texts(&[r"36 35 8:1 /a\377 /b\040c rw shared:1 - ext4 /dev/root rw"]),
};
