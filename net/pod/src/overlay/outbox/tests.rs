//! Tests scattered reads and their reassembly, with a file in place of the device.

use std::io::{Seek, Write};

use proptest::prelude::*;

use super::*;

/// Reads `bytes` as one packet while `layout` is expected.
fn read(bytes: &[u8], layout: Layout) -> (Outbox, Vec<u8>, Option<Layout>) {
    let mut file = tempfile::tempfile().expect("a file");
    file.write_all(bytes).and_then(|()| file.rewind()).expect("it can be written");

    let mut outbox = Outbox::new();
    let mut read = vec![0; offload::LENGTH + PACKET_MAX];
    outbox.expect(Some(layout));
    let (length, scattered) = outbox.read(&file, &mut read).expect("it can be read");
    read.truncate(length);
    (outbox, read, scattered)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn gather_restores_scattered_packet(
        head in 28_usize..120,
        step in 1_100_usize..9_000,
        length in 0..=offload::LENGTH + PACKET_MAX,
    ) {
        let layout = Layout::of(head, step).expect("the layout fits");
        let bytes: Vec<u8> = (0..length).map(|index| (index % 251) as u8).collect();

        let (outbox, mut read, scattered) = read(&bytes, layout);
        prop_assert_eq!(scattered.is_some(), length > layout.start());
        if let Some(layout) = scattered {
            prop_assert_eq!(&read[..layout.start()], &bytes[..layout.start()]);
            outbox.gather(layout, &mut read);
        }
        prop_assert_eq!(read, bytes);
        prop_assert!(!outbox.is_expecting());
    }
}

#[test]
fn batches_respect_kernel_limits() {
    for (length, count, last, expect) in [
        (1442, 48, 1442, vec![45, 3]),
        (1442, 45, 700, vec![45]),
        (128, 64, 128, vec![64]),
        (100, 1, 100, vec![1]),
        (60_000, 1, 60_000, vec![1]),
    ] {
        let mut outbox = Outbox::new();
        (1..=count)
            .for_each(|index| outbox.add(if index == count { last } else { length }, |datagram| datagram.fill(7)));

        let (batches, step) = outbox.take();
        let counts: Vec<_> = batches.map(|batch| batch.len().div_ceil(step)).collect();
        assert_eq!(counts, expect, "{count} of {length}");
        assert!(outbox.is_empty());
    }
}
