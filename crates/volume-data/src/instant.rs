//! Captures several volumes at one instant, while their pods keep running for all but a moment (ADR 116).
//!
//! A capture lists every file, and copies those that are not uploaded yet. The copies are made ahead and refreshed in
//! passes. The last pass runs during a pause, and like the others it writes only the blocks that differ.

mod mirror;
mod staging;
mod volume;

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

pub(crate) use self::mirror::next_data;
pub(crate) use self::staging::{Limits, Staging};
pub(crate) use self::volume::{ClockReading, Listing, Uploaded, Volume};

/// Maximum number of passes before each pause.
pub(crate) const PASSES_MAX: usize = 4;

/// After a pass this short, another one would not shorten the pause noticeably.
const SHORT_PASS: Duration = Duration::from_millis(200);

/// Maximum number of pauses for one capture.
const PAUSES_MAX: usize = 3;

/// A pass competes with the writers for the CPU and the disk, so it may be this many times faster during a pause.
const PAUSED_SPEEDUP: u32 = 2;

/// Stops the processes that write to the volumes of a backup.
pub trait Pause: Sync {
    /// Runs `work` while they are stopped, and returns how long that took. `work` gets the deadline at which they resume
    /// regardless, or `None` if there are none.
    ///
    /// # Errors
    /// Fails if `work` fails, or if any of them might have run in the meantime. The kind is
    /// [`io::ErrorKind::TimedOut`] for a missed deadline, and [`io::ErrorKind::Interrupted`] for any other failure that
    /// a new pause may avoid.
    fn while_paused(&self, work: &mut dyn FnMut(Option<Instant>) -> io::Result<()>) -> io::Result<Duration>;

    /// Returns how long a pause may last, or `None` if there is no limit.
    ///
    /// # Errors
    /// Fails if the writers cannot be determined.
    fn limit(&self) -> io::Result<Option<Duration>> {
        Ok(None)
    }

    /// Adds advice for the user to the error of a capture that does not fit into the limit.
    fn explain_timeout(&self, error: io::Error) -> io::Error {
        error
    }
}

/// A directory to back up.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    /// The volume's directory.
    pub root: &'a Path,
    /// The directory within the volume to back up, or an empty path for all of it.
    pub path: &'a Path,
    /// A scratch directory on the same file system, for this source only. It is created and removed.
    pub staging: &'a Path,
    /// Whether the backup fails if the files total 0 bytes, as they do when no dump was written.
    pub needs_content: bool,
}

/// Why a volume could not be captured.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CaptureError {
    #[error("the volume has no directory {0:?}")]
    NoDirectory(Box<Path>),
    #[error("the dump in {0:?} is empty, so no backup was saved; check that the backup hook writes to that directory")]
    EmptyDump(Box<Path>),
    #[error("the node's clock was set back during the backup")]
    ClockSetBack,
    #[error("a trial run took {0:.1?}, so the pods were not paused for it")]
    TooSlow(Duration),
    #[error("the time ran out")]
    DeadlineMissed,
    #[error("a large file began to change just before the pause")]
    NotCopiedAhead,
    #[error("a process outside the volume's pods changed {0:?} during the pause")]
    OutsideWriter(Box<Path>),
}

impl From<CaptureError> for io::Error {
    fn from(error: CaptureError) -> Self {
        let kind = match error {
            CaptureError::TooSlow(_) | CaptureError::DeadlineMissed => io::ErrorKind::TimedOut,
            CaptureError::NotCopiedAhead | CaptureError::OutsideWriter(_) => io::ErrorKind::Interrupted,
            _ => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}

/// Lists the volumes without copying anything. The listings are of one instant if all of them are quiet.
pub(crate) fn list(volumes: &mut [Volume<'_>]) -> io::Result<Vec<Listing>> {
    settle(volumes)?;
    volumes.iter().map(Volume::list).collect()
}

/// Settles every volume before the first is listed. A quiet volume is unchanged from its settling until its listing, so
/// this order gives all of those periods an instant in common.
fn settle(volumes: &mut [Volume<'_>]) -> io::Result<()> {
    volumes.iter_mut().try_for_each(Volume::settle)
}

/// The passes over a group of volumes that a [`Capturer`] directs.
pub(crate) trait Passes {
    /// The state of one volume after a pass.
    type Listing;

    /// Copies while the writers run, to prepare for a pause of at most `limit`.
    fn copy_ahead(&mut self, limit: Option<Duration>) -> io::Result<Ahead<Self::Listing>>;

    /// Calls [`Staging::flush`] for each volume.
    fn flush(&self) -> io::Result<()>;

    /// Copies the rest while the writers are stopped.
    fn copy_paused(&mut self, limits: Limits) -> io::Result<Vec<Self::Listing>>;
}

impl Passes for &mut [Volume<'_>] {
    type Listing = Listing;

    fn copy_ahead(&mut self, limit: Option<Duration>) -> io::Result<Ahead<Listing>> {
        copy_ahead(self, limit.map_or(SHORT_PASS, |limit| SHORT_PASS.min(limit / 2)))
    }

    fn flush(&self) -> io::Result<()> {
        self.iter().try_for_each(Volume::flush)
    }

    fn copy_paused(&mut self, limits: Limits) -> io::Result<Vec<Listing>> {
        self.iter().map(|volume| volume.copy(limits)).collect()
    }
}

/// Captures volumes that are in use.
pub(crate) struct Capturer<'a> {
    pause: &'a dyn Pause,
    /// Includes the pauses that were abandoned.
    pub(crate) longest_pause: Duration,
}

impl<'a> Capturer<'a> {
    pub(crate) fn new(pause: &'a dyn Pause) -> Self {
        Self { pause, longest_pause: Duration::ZERO }
    }

    /// Returns listings of one instant, in which every file is either uploaded or copied.
    pub(crate) fn capture(&mut self, mut volumes: &mut [Volume<'_>]) -> io::Result<Vec<Listing>> {
        volume::ensure_space(volumes)?;
        self.run(&mut volumes)
    }

    /// Runs passes until one of them returns listings of one instant.
    pub(crate) fn run<P: Passes>(&mut self, passes: &mut P) -> io::Result<Vec<P::Listing>> {
        self.pause_until_captured(passes).map_err(|error| match error.kind() {
            io::ErrorKind::TimedOut => self.pause.explain_timeout(error),
            _ => error,
        })
    }

    /// Alternates between copying ahead and a paused pass, until one of them yields an instant or the pauses are used
    /// up.
    fn pause_until_captured<P: Passes>(&mut self, passes: &mut P) -> io::Result<Vec<P::Listing>> {
        let mut speedup = PAUSED_SPEEDUP;
        let mut pauses = 0;
        loop {
            let limit = self.pause.limit()?;
            let fastest_pass = match passes.copy_ahead(limit)? {
                Ahead::Quiet(listings) => return Ok(listings),
                Ahead::Busy { fastest_pass } => fastest_pass,
            };
            if limit.is_some_and(|limit| fastest_pass / speedup > limit) {
                return Err(CaptureError::TooSlow(fastest_pass).into());
            }

            if limit.is_some() {
                passes.flush()?;
            }

            pauses += 1;
            let may_retry = pauses < PAUSES_MAX;
            match self.copy_paused(passes, may_retry) {
                // The paused pass was slower than predicted, so the next prediction assumes no speedup.
                Err(error) if may_retry && error.kind() == io::ErrorKind::TimedOut => speedup = 1,
                Err(error) if may_retry && error.kind() == io::ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }

    /// Makes one pass while the writers are stopped, and records how long they waited, even if the pass fails.
    fn copy_paused<P: Passes>(&mut self, passes: &mut P, may_retry: bool) -> io::Result<Vec<P::Listing>> {
        let mut listings = Vec::new();
        let paused = self.pause.while_paused(&mut |deadline| {
            let started = Instant::now();
            let limits = Limits { is_paused: true, deadline, defers_large_files: may_retry && deadline.is_some() };
            let copied = passes.copy_paused(limits);
            if deadline.is_some() {
                self.longest_pause = self.longest_pause.max(started.elapsed());
            }

            listings = copied?;
            Ok(())
        })?;

        self.longest_pause = self.longest_pause.max(paused);
        Ok(listings)
    }
}

/// The result of copying while the writers run.
pub(crate) enum Ahead<L> {
    /// Nothing changed during a pass, so no pause is needed.
    Quiet(Vec<L>),
    Busy {
        fastest_pass: Duration,
    },
}

/// Refreshes the copies until a pass is shorter than `goal`, or the passes stop getting shorter.
fn copy_ahead(volumes: &mut [Volume<'_>], goal: Duration) -> io::Result<Ahead<Listing>> {
    let mut fastest_pass = Duration::MAX;
    for _ in 0..PASSES_MAX {
        settle(volumes)?;

        let started = Instant::now();
        let listings = volumes.iter().map(|volume| volume.copy(Limits::default())).collect::<io::Result<Vec<_>>>()?;
        let elapsed = started.elapsed();
        if listings.iter().all(|listing| listing.is_quiet) {
            return Ok(Ahead::Quiet(listings));
        }

        for (volume, listing) in volumes.iter_mut().zip(listings) {
            volume.keep_copies(listing);
        }

        // Another pass is worthwhile only if this one was at least a quarter shorter than the fastest so far.
        let is_improving = elapsed < fastest_pass / 4 * 3;
        fastest_pass = fastest_pass.min(elapsed);
        if elapsed < goal || !is_improving {
            break;
        }
    }

    Ok(Ahead::Busy { fastest_pass })
}
