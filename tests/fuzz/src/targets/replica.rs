//! The stream that refreshes the replica of a volume.

use std::io;

use volume_data::replica::{Replica, receive, recover};

use crate::Target;

const FIRST: &[u8] = include_bytes!("../../../../crates/volume-data/src/replica/tests/samples/v1-first.bin");
const SECOND: &[u8] = include_bytes!("../../../../crates/volume-data/src/replica/tests/samples/v1-second.bin");

pub(super) const ROUND: Target = Target {
    name: "replica round",
    run: |bytes| {
        // A round syncs its whole file system, which is quick only in memory.
        let dir = tempfile::tempdir_in("/dev/shm").expect("a directory in /dev/shm");
        let replicas = vec![Replica(dir.path().to_owned())];

        // Only root can set the owners of the files.
        let has_capture = receive(Ok(replicas.clone()), 1, FIRST, io::sink()).is_ok();
        let result = receive(Ok(replicas.clone()), 2, bytes, io::sink());

        if has_capture {
            let number = recover(&replicas).expect("no stream makes a replica unrecoverable");
            assert!(result.is_ok() || number == 1, "a rejected round is not stored");
        }
    },
    seeds: || vec![SECOND.to_vec()],
};
