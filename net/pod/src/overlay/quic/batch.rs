//! Collects encrypted QUIC packets, so that they are sent with few system calls and without the connection's lock.

use std::io;
use std::ops::Range;

use crate::overlay::outbox::{BATCH_MAX, DATAGRAMS_MAX};
use crate::overlay::port::{Port, UdpPath};

/// Packets that wait to be sent.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// The packet that is being built. Quinn writes only to an empty buffer.
    pub(super) next: Vec<u8>,
    packets: Vec<u8>,
    runs: Vec<Run>,
}

/// The packets of one system call. All except the last have `step` bytes.
#[derive(Debug)]
struct Run {
    path: UdpPath,
    bytes: Range<usize>,
    step: usize,
    count: usize,
}

impl Run {
    /// Returns whether a packet can join the run. With UDP GSO, only the last packet may be shorter.
    fn fits(&self, path: UdpPath, length: usize) -> bool {
        let is_alike = path == self.path && length <= self.step && self.bytes.len() == self.count * self.step;
        is_alike && self.count < DATAGRAMS_MAX && self.bytes.len() + length <= BATCH_MAX
    }
}

impl Batch {
    /// Appends the packet in [`Batch::next`].
    pub(super) fn push(&mut self, path: UdpPath) {
        let start = self.packets.len();
        let length = self.next.len();
        self.packets.append(&mut self.next);

        match self.runs.last_mut() {
            Some(run) if run.fits(path, length) => {
                run.bytes.end += length;
                run.count += 1;
            }
            _ => self.runs.push(Run { path, bytes: start..start + length, step: length, count: 1 }),
        }
    }

    /// Sends and removes all packets. Returns the first error.
    pub(super) fn send(&mut self, port: &Port) -> io::Result<()> {
        let mut result = Ok(());
        for run in self.runs.drain(..) {
            let sent = port.try_send(run.path, &self.packets[run.bytes], run.step);
            result = result.and(sent);
        }

        self.packets.clear();
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes each packet's destination port and length, and returns the number of packets in each run.
    fn runs(packets: &[(u16, usize)]) -> Vec<usize> {
        let mut batch = Batch::default();
        for &(port, length) in packets {
            batch.next.resize(length, 0);
            batch.push(UdpPath { to: ([192, 0, 2, 1], port).into(), from: None });
        }
        batch.runs.iter().map(|run| run.count).collect()
    }

    #[test]
    fn runs_are_valid_gso_packets() {
        assert_eq!(runs(&[(1, 90), (1, 90), (1, 50), (1, 50), (1, 90), (2, 90)]), [3, 1, 1, 1]);
        assert_eq!(runs(&[(1, 100); 65]), [64, 1]);
        assert_eq!(runs(&[(1, 1440); 46]), [45, 1]);
    }
}
