//! Compares this node's paths with each other and with its peers' paths. Does no I/O. Times are durations since an
//! arbitrary fixed instant.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use membership_core::fitness::HoldDown;
use net_cluster::{NodeId, Pace};

use super::PathQuality;
use super::heartbeat::Scrutiny;
use super::meter::{BAD_SCORE, Reading};

/// A node evaluates its own link by its paths to this many peers, the *panel*.
const PANEL: usize = 5;

/// With fewer peers, nothing shows which end of a path is at fault, and one member could eject another.
const MIN_PANEL: usize = 2;

/// The most paths that a node asks to measure closely, which bounds the traffic of a sick node in a large cluster.
const SCRUTINY_MAX: usize = 8;

/// How long a path must stand out. If the whole network degrades, the peers' references follow within this time.
const CONFIRM_TIME: Duration = Duration::from_secs(2);

/// The fitness of a peer that has become unreachable counts for this long.
const REPORT_LIFETIME: Duration = Duration::from_secs(30);

/// The path to one peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Path {
    pub(super) peer: NodeId,
    pub(super) pace: Pace,
    pub(super) is_up: bool,
    pub(super) reading: Reading,
}

/// What to tell one peer in heartbeats.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Feedback {
    pub(super) request: Scrutiny,
    pub(super) reference: u8,
}

/// The result of one evaluation.
#[derive(Debug, Default)]
pub(super) struct Evaluation {
    pub(super) quality: PathQuality,
    /// For the peers whose paths are measured. The others get the default.
    pub(super) feedback: BTreeMap<NodeId, Feedback>,
}

/// The history of the paths that are or were bad.
#[derive(Debug, Default)]
pub(super) struct OutlierDetector {
    standing_out_since: BTreeMap<NodeId, Duration>,
    hold_downs: BTreeMap<NodeId, HoldDown>,
}

impl OutlierDetector {
    /// Evaluates the paths to all peers that measure. Call it at each tick.
    pub(super) fn evaluate(&mut self, me: NodeId, paths: &[Path], now: Duration) -> Evaluation {
        let mut evaluation = Evaluation::default();

        let current = paths.iter().filter(|path| path.is_up || path.reading.age < REPORT_LIFETIME);
        evaluation.quality.reports = current.map(|path| (path.peer, path.reading.peer_fitness)).collect();

        // Neighbours come first, because a bad line to another site says nothing about this node. Starting after the
        // own ID spreads the panels over the cluster.
        let mut measured: Vec<&Path> = paths.iter().filter(|path| path.is_up && path.pace != Pace::Metered).collect();
        measured.sort_unstable_by_key(|path| (path.pace != Pace::Local, path.peer.0.wrapping_sub(me.0)));
        let panel = &measured[..measured.len().min(PANEL)];

        // A comparison needs equally fresh scores.
        let needs_comparison = measured.iter().any(|path| path.reading.score > BAD_SCORE / 2);

        let earlier = std::mem::take(&mut self.standing_out_since);
        let mut bad = BTreeSet::new();
        let mut scrutinized = 0;

        for (index, path) in measured.iter().enumerate() {
            let others = panel.iter().filter(|other| other.peer != path.peer);
            let best_other = others.map(|other| other.reading.score).min();

            let since = earlier.get(&path.peer).copied();
            let was_bad = since.is_some_and(|since| now >= since + CONFIRM_TIME);
            if stands_out(&path.reading, best_other, was_bad) {
                self.standing_out_since.insert(path.peer, since.unwrap_or(now));
                bad.extend(was_bad.then_some(path.peer));
            }

            let mut request = match index {
                // A thin link shows only under load, and a neighbour's path may be the only idle one.
                ..PANEL if needs_comparison && path.pace == Pace::Local => Scrutiny::PaddedTrains,
                ..PANEL if needs_comparison => path.reading.suspicion.max(Scrutiny::Trains),
                ..PANEL => path.reading.suspicion,
                // The padding of all other members would fill a thin link.
                _ => path.reading.suspicion.min(Scrutiny::Trains),
            };
            if scrutinized == SCRUTINY_MAX {
                request = Scrutiny::Idle;
            }
            scrutinized += usize::from(request != Scrutiny::Idle);

            evaluation.feedback.insert(path.peer, Feedback { request, reference: best_other.unwrap_or_default() });
        }

        evaluation.quality.is_outlier = is_own_fault(panel, &bad);
        evaluation.quality.impaired = self.hold_down(&bad, now);
        evaluation
    }

    /// Returns the peers whose paths are bad, or have recovered only recently.
    fn hold_down(&mut self, bad: &BTreeSet<NodeId>, now: Duration) -> BTreeSet<NodeId> {
        for peer in bad {
            self.hold_downs.entry(*peer).or_default();
        }

        let mut held = BTreeSet::new();
        self.hold_downs.retain(|peer, hold_down| {
            held.extend(hold_down.update(bad.contains(peer), now).then_some(*peer));
            *hold_down != HoldDown::Clear
        });
        held
    }
}

/// Returns whether so many paths of the panel are bad that this node's link must be the cause.
fn is_own_fault(panel: &[&Path], bad: &BTreeSet<NodeId>) -> bool {
    let is_bad = |path: &&&Path| bad.contains(&path.peer);
    let bad_count = panel.iter().filter(is_bad).count();

    // Paths to other sites tolerate more, so they lag behind. Most of them suffice if all neighbours agree.
    let mut local = panel.iter().filter(|path| path.pace == Pace::Local).peekable();
    let neighbours_agree = local.peek().is_some() && local.all(|path| is_bad(&path));

    bad_count >= MIN_PANEL && (bad_count == panel.len() || (neighbours_agree && bad_count * 2 > panel.len()))
}

/// Returns whether a path is much worse than the best other path of either end. A bad one stays so until it is twice
/// as good as that.
fn stands_out(reading: &Reading, best_other: Option<u8>, was_bad: bool) -> bool {
    let reference = best_other.unwrap_or(u8::MAX).min(reading.peer_reference);

    // Measured loss varies more the higher it is, so the margin grows with the reference.
    let threshold = u32::from(BAD_SCORE) + 2 * u32::from(reference);
    let score = u32::from(reading.score);

    if was_bad { score * 2 > threshold } else { score >= threshold }
}
