//! The process behind `mesh chaos delay` and `bandwidth`: reads a node's diverted frames from a TAP device, and writes each
//! one back when it is due.
//!
//! Only the device is in the node's network namespace. The process is not, so killing or pausing the node does not hit it.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use nix::sched::{CloneFlags, setns};
use tokio::time::{Instant, interval, sleep_until};
use tun_rs::{AsyncDevice, DeviceBuilder, Layer};

use super::links::{Link, TAP, lock_path};
use crate::dev::processes;

/// How often the links file is reloaded.
const RELOAD_INTERVAL: Duration = Duration::from_millis(100);

/// The queue of a rate-limited link, as the time that it takes to drain. Frames that find it full are dropped.
const BACKLOG_MAX: Duration = Duration::from_millis(100);

/// The maximum number of queued bytes across all links.
const QUEUED_MAX: usize = 64 << 20;

/// The maximum frame size. The device has no offloads, so the kernel segments packets to the uplink's MTU.
const FRAME_MAX: usize = 16 << 10;

/// Forwards until the file `links` or the network namespace is gone. Prints one line when the device exists.
pub(crate) async fn run(namespace: &Path, links: &Path) -> Result<()> {
    // `links::install` tests this lock to learn whether a forwarder runs, and waits on it for the exit.
    let lock = File::create(lock_path(links))?;
    lock.lock()?;

    let identity = processes::namespace(namespace);
    let device = open_tap(namespace)?;
    println!("ready");

    let mut shaper = Shaper::default();
    let mut reload = interval(RELOAD_INTERVAL);
    let mut buffer = vec![0; FRAME_MAX];

    loop {
        let due = shaper.next_due();
        tokio::select! {
            _ = reload.tick() => {
                // The open device would keep the namespace of a stopped container alive.
                let bytes = fs::read(links).ok().filter(|_| processes::namespace(namespace) == identity);
                let Some(bytes) = bytes else { return Ok(()) };
                shaper.links = serde_json::from_slice(&bytes)?;
            }
            length = device.recv(&mut buffer) => shaper.push(&buffer[..length?], Instant::now()),
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                while let Some(frame) = shaper.pop(Instant::now()) {
                    device.send(&frame).await?;
                }
            }
        }
    }
}

fn open_tap(namespace: &Path) -> Result<AsyncDevice> {
    let file = File::open(namespace).with_context(|| namespace.display().to_string())?;
    let create = move || -> Result<_> {
        setns(file, CloneFlags::CLONE_NEWNET)?;
        Ok(DeviceBuilder::new().name(TAP).layer(Layer::L2).build_sync()?)
    };

    // `setns` moves only the calling thread, so a temporary thread keeps the process outside the namespace.
    let device = std::thread::spawn(create).join().map_err(|_| anyhow!("creating the TAP device panicked"))?;
    Ok(AsyncDevice::new(device.context("failed to create a TAP device")?)?)
}

/// Decides when each frame leaves.
#[derive(Debug, Default)]
struct Shaper {
    links: Vec<Link>,
    /// The time at which each rate-limited link finishes sending its queue.
    busy_until: HashMap<IpAddr, Instant>,
    /// Frames by due time, then by arrival.
    queue: BTreeMap<(Instant, u64), Vec<u8>>,
    arrivals: u64,
    queued_bytes: usize,
}

impl Shaper {
    /// Queues a frame until it is due. Drops it if it has no unicast IP destination, or if a queue is full.
    fn push(&mut self, frame: &[u8], now: Instant) {
        let Some(to) = destination(frame).filter(|to| !to.is_multicast()) else { return };
        if self.queued_bytes + frame.len() > QUEUED_MAX {
            return;
        }

        // The rules may divert a new peer's frames before the next reload.
        let unshaped = Link { to, delay_millis: 0, bits_per_second: None };
        let link = self.links.iter().find(|link| link.to == to).unwrap_or(&unshaped);

        let mut sent = now;
        if let Some(rate) = link.bits_per_second {
            let start = self.busy_until.get(&to).map_or(now, |busy| now.max(*busy));
            if start - now > BACKLOG_MAX {
                return;
            }
            sent = start + Duration::from_nanos(frame.len() as u64 * 8 * 1_000_000_000 / rate.max(1));
            self.busy_until.insert(to, sent);
        }

        self.arrivals += 1;
        self.queued_bytes += frame.len();
        self.queue.insert((sent + Duration::from_millis(link.delay_millis), self.arrivals), frame.to_vec());
    }

    fn next_due(&self) -> Option<Instant> {
        self.queue.first_key_value().map(|((due, _), _)| *due)
    }

    fn pop(&mut self, now: Instant) -> Option<Vec<u8>> {
        let frame = self.queue.first_entry().filter(|first| first.key().0 <= now)?.remove();
        self.queued_bytes -= frame.len();
        Some(frame)
    }
}

/// The destination IP of an Ethernet frame.
fn destination(frame: &[u8]) -> Option<IpAddr> {
    // The EtherType follows two MAC addresses. The offsets of the destination include the 14 bytes of this header.
    match frame.get(12..14)? {
        [0x08, 0x00] => frame.get(30..)?.first_chunk::<4>().map(|ip| IpAddr::from(*ip)),
        [0x86, 0xdd] => frame.get(38..)?.first_chunk::<16>().map(|ip| IpAddr::from(*ip)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a frame of 1,250 bytes, which takes 10 ms at 1 Mbit/s.
    fn frame(host: u8) -> Vec<u8> {
        let mut frame = vec![0; 1250];
        frame[12] = 0x08;
        frame[30..34].copy_from_slice(&[10, 0, 0, host]);
        frame
    }

    #[test]
    fn frames_are_delayed_paced_and_dropped_when_the_queue_is_full() {
        let link = |host: u8, bits_per_second| Link { to: [10, 0, 0, host].into(), delay_millis: 5, bits_per_second };
        let mut shaper = Shaper { links: vec![link(1, Some(1_000_000)), link(2, None)], ..Shaper::default() };
        let start = Instant::now();

        (0..50).for_each(|_| shaper.push(&frame(1), start));
        shaper.push(&frame(2), start);
        (0..34).for_each(|length| shaper.push(&frame(2)[..length], start));

        assert_eq!(shaper.pop(start), None);

        let mut departures = Vec::new();
        while let Some(due) = shaper.next_due() {
            departures.push((shaper.pop(due).unwrap()[33], (due - start).as_millis()));
        }

        let paced = (1..=11).map(|count| (1, 5 + 10 * count));
        assert_eq!(departures, [(2, 5)].into_iter().chain(paced).collect::<Vec<_>>());
        assert_eq!(shaper.queued_bytes, 0);
    }
}
