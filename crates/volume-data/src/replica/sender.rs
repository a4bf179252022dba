//! The sender's side of a round.

mod diff;
mod link;
mod spool;
mod state;
mod tables;
mod volume;

use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

use self::link::Link;
use self::volume::{Listing, Mode, Volume};
use super::lock::lock_all;
use super::protocol::{CaptureId, Reply, Request, VERSION, unexpected};
use super::{Original, Sent};
use crate::instant::{Ahead, Capturer, Limits, PASSES_MAX, Passes, Pause};
use crate::job::Job;
use crate::volume_dir::create_private;

/// Spooling this much lengthens a pause by a fraction of a second. If the previous round sent no more, busy files are
/// read only during the pause.
const LIGHT_ROUND_BYTES: u64 = 256 << 20;

/// Sending this much takes so long that the changes of that time deserve another pass before the pause.
const LONG_PASS_BYTES: u64 = 1 << 30;

pub(super) fn send(
    originals: &[Original<'_>],
    pause: &dyn Pause,
    from: &mut dyn Read,
    to: &mut dyn Write,
    job: &Job,
) -> io::Result<Sent> {
    let started = Instant::now();
    originals.iter().try_for_each(|original| create_private(original.state))?;
    let _locks = lock_all(originals.iter().map(|original| original.state))?;

    let mut link = Link::new(from, to, job);
    link.output().write_all(&[VERSION])?;
    link.send(&Request::Start { volumes: originals.len() })?;
    let captures = match link.reply()? {
        Reply::Captures(captures) if captures.len() == originals.len() => captures,
        _ => return Err(unexpected()),
    };

    let common = common_capture(&captures);
    if let Some(ids) = &common
        && is_idle(originals, ids, job)?
    {
        link.finish(&Request::Unchanged)?;
        return Ok(Sent::default());
    }

    let mut volumes = Vec::new();
    for (position, original) in originals.iter().enumerate() {
        volumes.push(Volume::open(*original, position, captures[position], &mut link, job)?);
    }

    let mut round = Round { volumes, link, has_paused: false, pass_started: started };
    let mut capturer = Capturer::new(pause);
    let listings = capturer.run(&mut round)?;
    let has_changed = round.finish(listings, common)?;
    let captured_after = round.pass_started - started;
    Ok(Sent { pause: capturer.longest_pause, captured_after, bytes: round.sent_bytes(), has_changed })
}

/// Returns the IDs if all replicas are of one instant.
fn common_capture(captures: &[Option<CaptureId>]) -> Option<Vec<CaptureId>> {
    let ids: Vec<_> = captures.iter().copied().collect::<Option<_>>()?;
    ids.iter().all(|id| id.instant == ids[0].instant).then_some(ids)
}

fn is_idle(originals: &[Original<'_>], ids: &[CaptureId], job: &Job) -> io::Result<bool> {
    for (original, id) in originals.iter().zip(ids) {
        if !volume::is_idle(*original, *id, job)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A round for volumes that may have changed.
struct Round<'a> {
    volumes: Vec<Volume<'a>>,
    link: Link<'a>,
    has_paused: bool,
    /// When the latest pass began. The last one is the capture.
    pass_started: Instant,
}

impl Round<'_> {
    fn sent_bytes(&self) -> u64 {
        self.volumes.iter().map(|volume| volume.sent_bytes).sum()
    }

    fn pass(&mut self, mode: Mode) -> io::Result<Vec<Listing>> {
        self.pass_started = Instant::now();
        self.volumes.iter_mut().map(|volume| volume.pass(mode, &mut self.link)).collect()
    }

    fn send_deferred(&mut self) -> io::Result<()> {
        self.volumes.iter_mut().try_for_each(|volume| volume.send_deferred(&mut self.link))
    }

    /// Sends the rest of the capture, and returns whether it differs from the `previous` one.
    fn finish(&mut self, listings: Vec<Listing>, previous: Option<Vec<CaptureId>>) -> io::Result<bool> {
        self.send_deferred()?;

        let mut has_changed = false;
        for (volume, listing) in self.volumes.iter_mut().zip(listings) {
            has_changed |= volume.send_listing(listing, &mut self.link)?;
        }

        if !has_changed && let Some(ids) = previous {
            // Files may have settled, which lets the next round skip them.
            self.volumes.iter_mut().zip(ids).try_for_each(|(volume, id)| volume.state.save(id))?;
            self.link.finish(&Request::Unchanged)?;
            return Ok(false);
        }

        // The new state is saved next to the old one first, so the next round has the right one if the reply is lost.
        let instant = rand::random();
        for (position, volume) in self.volumes.iter_mut().enumerate() {
            volume.state.save(CaptureId { instant, volume: position })?;
        }
        self.link.finish(&Request::Commit { instant })?;
        Ok(true)
    }
}

impl Passes for Round<'_> {
    type Listing = Listing;

    fn copy_ahead(&mut self, limit: Option<Duration>) -> io::Result<Ahead<Listing>> {
        // The hash tables already include what an abandoned pause has spooled.
        self.send_deferred()?;

        let previous_bytes = self.volumes.iter().map(|volume| volume.state.previous_bytes).fold(0, u64::saturating_add);
        let mut is_light = !self.has_paused && previous_bytes <= LIGHT_ROUND_BYTES;
        let mut fastest_pass = Duration::MAX;

        for _ in 0..PASSES_MAX {
            // Settling all volumes before listing the first gives quiet volumes an instant in common.
            self.volumes.iter_mut().try_for_each(Volume::settle)?;

            let bytes_before = self.sent_bytes();
            let listings = self.pass(Mode::Ahead { skips_busy_files: is_light || limit.is_none() })?;
            if listings.iter().all(|listing| listing.is_quiet) {
                return Ok(Ahead::Quiet(listings));
            }

            fastest_pass = fastest_pass.min(listings.iter().map(|listing| listing.busy_time).sum());
            if self.sent_bytes() - bytes_before < LONG_PASS_BYTES {
                break;
            }
            is_light = false;
        }

        Ok(Ahead::Busy { fastest_pass })
    }

    fn flush(&self) -> io::Result<()> {
        self.volumes.iter().try_for_each(|volume| volume.staging.flush())
    }

    fn copy_paused(&mut self, limits: Limits) -> io::Result<Vec<Listing>> {
        self.has_paused = true;

        self.link.set_throttled(false);
        let listings = self.pass(if limits.deadline.is_some() { Mode::Paused(limits) } else { Mode::Stopped });
        self.link.set_throttled(true);
        listings
    }
}
