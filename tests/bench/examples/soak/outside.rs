//! The network around the cluster: a namespace with no route out, and an upstream DNS server in it.

use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use cluster::Program;
use nix::sched::{CloneFlags, unshare};

/// The upstream server's address, to which it also resolves every name.
pub(crate) const UPSTREAM: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 53);

/// The zone that the cluster forwards to the upstream server.
pub(crate) const ZONE: &str = "outside.test";

const DNS_HEADER: usize = 12;

/// Moves the calling thread, and all threads and processes that it starts later, to a new network namespace.
pub(crate) fn isolate() -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNET).context("cannot create a network namespace: run the soak test as root")?;

    let commands = format!("link set lo up\naddress add {UPSTREAM}/32 dev lo\n");
    Program::new(Path::new("ip"), "-batch -").input(commands).run()?.prints(&[]).map(drop)
}

/// A DNS server that runs until the process exits.
pub(crate) struct UpstreamDns {
    delay_millis: Arc<AtomicU64>,
}

impl UpstreamDns {
    pub(crate) fn start() -> Result<Self> {
        let socket = UdpSocket::bind((UPSTREAM, 53))?;
        let server = Self { delay_millis: Arc::default() };

        let delay_millis = server.delay_millis.clone();
        thread::spawn(move || serve(&socket, &delay_millis));
        Ok(server)
    }

    pub(crate) fn set_delay_millis(&self, millis: u64) {
        self.delay_millis.store(millis, Ordering::Relaxed);
    }
}

fn serve(socket: &UdpSocket, delay_millis: &AtomicU64) {
    let mut query = [0; 512];
    thread::scope(|scope| {
        while let Ok((length, client)) = socket.recv_from(&mut query) {
            let Some(response) = respond(&query[..length]) else { continue };
            scope.spawn(move || {
                // awaited: the simulated delay
                thread::sleep(Duration::from_millis(delay_millis.load(Ordering::Relaxed)));
                socket.send_to(&response, client)
            });
        }
    });
}

fn respond(query: &[u8]) -> Option<Vec<u8>> {
    // The name ends with a zero byte, and is followed by the type and the class.
    let name_length = query.get(DNS_HEADER..)?.iter().position(|byte| *byte == 0)?;
    let question = query.get(DNS_HEADER..DNS_HEADER + name_length + 5)?;

    let flags_and_counts = [0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0];
    // An A record for the question's name. Its TTL is 0, so every query is forwarded.
    let record = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4];
    Some([&query[..2], &flags_and_counts, question, &record, &UPSTREAM.octets()].concat())
}
