//! Notices when another program changes Mesh's nftables rules, as a firewall does with `flush ruleset`.
//!
//! A report only makes the owner of a table compare it with the kernel's, and write the difference. A false report
//! therefore costs one listing, and cannot start a loop.

pub(crate) mod notification;
pub(crate) mod own_writes;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use net_cluster::socket::udp::register_fd;
use netlink_sys::{Socket, SocketAddr};
use nix::errno::Errno;
use nix::libc::NETLINK_NETFILTER;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, warn};

/// The bit of `NFNLGRP_NFTABLES`, which is multicast group 7.
const GROUPS: u32 = 1 << 6;

/// The socket's receive buffer, which holds a transaction of about 50,000 elements. It takes no memory while empty.
const BUFFER_BYTES: usize = 4 << 20;

/// The minimum time between two reports. It limits the work if another program deletes the rules as soon as they return.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// The rules that one owner maintains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// The Services table.
    Services,
    /// The network policy table.
    Policies,
    /// The tables that forward stray packets.
    Strays,
    /// The chains of Docker and ufw that decide which rules Mesh adds to Docker's.
    Docker,
}

impl Part {
    /// Every part.
    pub const ALL: [Self; 4] = [Self::Services, Self::Policies, Self::Strays, Self::Docker];
}

/// A subscription to changes of the ruleset. It costs nothing while the ruleset stays the same.
#[derive(Debug)]
pub struct RulesetMonitor {
    socket: AsyncFd<Socket>,
    /// The parts that other programs have changed since the last report.
    changed: BTreeSet<Part>,
    /// Whether the kernel has dropped notifications since the last report.
    has_overflowed: bool,
    next_report: Instant,
}

impl RulesetMonitor {
    /// Subscribes in the calling thread's network namespace. Must run within a tokio runtime.
    ///
    /// # Errors
    /// Fails without `CAP_NET_ADMIN`.
    pub fn open() -> io::Result<Self> {
        let socket = Socket::new(NETLINK_NETFILTER)?;
        socket.bind(&SocketAddr::new(0, GROUPS))?;
        socket.set_nonblocking(true)?;

        // In a user namespace, the size cannot exceed `net.core.rmem_max`.
        setsockopt(&socket, sockopt::RcvBufForce, &BUFFER_BYTES)
            .or_else(|_| setsockopt(&socket, sockopt::RcvBuf, &BUFFER_BYTES))?;

        Ok(Self {
            socket: register_fd(socket, Interest::READABLE)?,
            changed: BTreeSet::new(),
            has_overflowed: false,
            next_report: Instant::now(),
        })
    }

    /// Waits until another program may have changed some parts, and returns them. Cancel safe.
    ///
    /// # Errors
    /// Fails if the socket cannot be read.
    pub async fn changed(&mut self) -> io::Result<BTreeSet<Part>> {
        loop {
            // After an overflow, the kernel drops notifications without another error until the queue is empty. A report
            // must therefore come after that point.
            self.drain()?;

            let has_report = self.has_overflowed || !self.changed.is_empty();
            if has_report && Instant::now() >= self.next_report {
                return Ok(self.report());
            }

            // Keep reading during the pause, or a busy firewall would overflow the queue each time.
            tokio::select! {
                ready = self.socket.ready(Interest::READABLE | Interest::ERROR) => ready?.clear_ready(),
                () = sleep_until(self.next_report), if has_report => {}
            }
        }
    }

    /// Reads until the queue is empty. A writer that is faster than this loop overflows the queue, which also ends it.
    fn drain(&mut self) -> io::Result<()> {
        loop {
            match self.socket.get_ref().recv_from_full() {
                Ok((datagram, _)) => {
                    let foreign = notification::parse(&datagram).filter(|change| !own_writes::contains(change.sender));
                    self.changed.extend(foreign.map(|change| change.part));
                }
                Err(error) if error.raw_os_error() == Some(Errno::ENOBUFS as i32) => self.has_overflowed = true,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    fn report(&mut self) -> BTreeSet<Part> {
        self.next_report = Instant::now() + REPORT_INTERVAL;

        let mut parts = std::mem::take(&mut self.changed);
        if parts.iter().any(|part| *part != Part::Docker) {
            warn!(?parts, "another program changed Mesh's nftables rules; restoring them");
        }

        if std::mem::take(&mut self.has_overflowed) {
            debug!("nftables notifications were lost; checking all rules");
            parts.extend(Part::ALL);
        }
        parts
    }
}
