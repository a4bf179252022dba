//! The streaming protocols of exec and port forwarding.

use super::wait;
use crate::Target;

/// SPDY frames, including compressed headers.
pub(super) const SPDY: Target = Target {
    name: "SPDY",
    run: |bytes| _ = wait(apiserver::streams::fuzz::spdy(bytes)),
    seeds: || {
        let ping = [0x80, 3, 0, 6, 0, 0, 0, 4, 0, 0, 0, 1];
        let data = [0, 0, 0, 1, 1, 0, 0, 3, b'a', b'b', b'c'];
        // A zlib header that requests the dictionary, and an empty block.
        let packed = [0x78, 0xbb, 0xe3, 0xc6, 0xa7, 0xc2, 0, 0, 0, 0xff, 0xff];
        let mut open = vec![0x80, 3, 0, 1, 0, 0, 0, 10 + packed.len() as u8, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        open.extend(packed);
        let end = [0x80, 3, 0, 7, 0, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 0];
        vec![ping.to_vec(), [&open[..], &data, &ping, &end].concat(), open]
    },
};
