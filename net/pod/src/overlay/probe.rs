//! How long sealed packets to a peer may be, as its answers tell while packets are sent (RFC 8899, in short). Pure. Main type: [`Probe`].
//!
//! A path may take less from one moment to the next, and nobody tells. So the peer is asked now and then whether the longest packets still
//! come. Without an answer, packets are short at once, and one volley of questions finds out what passes: the first answer counts. A lost answer
//! therefore costs a round trip with short packets, and a path that got narrow stops nothing for longer than a TCP retransmission.

use std::time::{Duration, Instant};

/// From one question to the next, while packets are sent.
const PERIOD: Duration = Duration::from_millis(500);

/// An answer that takes longer changes nothing any more but for the better.
const PATIENCE: Duration = Duration::from_millis(250);

/// From one volley to the next where the path carries less than is wanted: it may have become better.
const WIDEN: Duration = Duration::from_secs(30);

/// Questions of a volley.
const VOLLEY: usize = 16;

/// Bytes that are not worth another volley.
const CLOSE: usize = 8;

/// So often in a row the segments of one super-packet were lost where single packets came: the card or the driver loses them.
const SEGMENTS_LOST: u32 = 3;

/// What to ask of the peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Question {
    /// Two packets of this length, as segments of one super-packet, as most packets are sent.
    Still(usize),
    /// One packet of each length.
    Which(Vec<usize>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Quiet,
    /// Whether the longest still come.
    Asked,
    /// What comes, by lengths that are `step` bytes apart; after packets of the length `before` were lost.
    Sought {
        before: Option<usize>,
        step: usize,
    },
}

/// See the module. Lengths are those of pods' packets, in bytes.
#[derive(Debug)]
pub(super) struct Probe {
    /// What every path carries.
    shortest: usize,
    wanted: usize,
    limit: usize,
    state: State,
    /// The longest that the peer heard of the last question.
    heard: usize,
    /// When to look again.
    due: Instant,
    widen_at: Instant,
    segments_lost: u32,
}

impl Probe {
    /// Of a path that carried packets of `limit` bytes.
    pub(super) fn new(shortest: usize, limit: usize, wanted: usize, now: Instant) -> Self {
        let limit = limit.clamp(shortest, wanted.max(shortest));
        Self { shortest, wanted, limit, state: State::Quiet, heard: 0, due: now, widen_at: now, segments_lost: 0 }
    }

    /// The longest packet that may be sent now.
    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    /// When to [`ask`](Self::ask) again, if packets are sent then.
    pub(super) fn due(&self) -> Instant {
        self.due
    }

    /// Whether super-packets should be sent in single packets.
    pub(super) fn loses_segments(&self) -> bool {
        self.segments_lost >= SEGMENTS_LOST
    }

    /// The peer heard a question of this length.
    pub(super) fn heard(&mut self, length: usize) {
        self.heard = self.heard.max(length);
        self.limit = self.limit.max(length.min(self.wanted));
    }

    /// The kernel said that a packet is too long for the first device.
    pub(super) fn refused(&mut self, now: Instant) {
        if self.limit > self.shortest {
            (self.state, self.heard, self.due) = (State::Asked, 0, now);
        }
    }

    /// What to ask now, if anything.
    pub(super) fn ask(&mut self, now: Instant) -> Option<Question> {
        if now < self.due {
            return None;
        }
        match self.state {
            State::Asked if self.heard < self.limit => {
                let before = std::mem::replace(&mut self.limit, self.shortest);
                Some(self.seek(Some(before), self.wanted, now))
            }
            State::Sought { before, .. } if self.heard == 0 => Some(self.seek(before, self.wanted, now)),
            State::Sought { before, step } => {
                self.segments_lost = match before {
                    Some(before) if self.heard >= before => self.segments_lost + 1,
                    Some(_) => 0,
                    None => self.segments_lost,
                };
                if step > CLOSE && self.limit < self.wanted {
                    return Some(self.seek(None, self.limit + step, now));
                }
                self.rest(now)
            }
            State::Asked => {
                self.segments_lost = 0;
                self.rest(now)
            }
            State::Quiet if self.limit < self.wanted && now >= self.widen_at => Some(self.seek(None, self.wanted, now)),
            State::Quiet => {
                (self.state, self.heard, self.due) = (State::Asked, 0, now + PATIENCE);
                Some(Question::Still(self.limit))
            }
        }
    }

    fn rest(&mut self, now: Instant) -> Option<Question> {
        (self.state, self.due) = (State::Quiet, now + PERIOD - PATIENCE);
        None
    }

    /// A volley from what passes for sure to this length.
    fn seek(&mut self, before: Option<usize>, to: usize, now: Instant) -> Question {
        let to = to.min(self.wanted);
        if to == self.wanted {
            self.widen_at = now + WIDEN;
        }
        let step = to.saturating_sub(self.limit).div_ceil(VOLLEY - 1);
        let mut lengths: Vec<usize> = (0..VOLLEY).map(|place| (self.limit + step * place).min(to)).collect();
        lengths.extend(before);
        lengths.sort_unstable();
        lengths.dedup();
        (self.state, self.heard, self.due) = (State::Sought { before, step }, 0, now + PATIENCE);
        Question::Which(lengths)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends packets for so many ms over a path that carries up to `width`, or loses all segments; tells the limit at the end.
    fn run(probe: &mut Probe, now: &mut Instant, millis: u64, width: usize, segments: bool) -> usize {
        for _ in 0..millis {
            *now += Duration::from_millis(1);
            match probe.ask(*now) {
                Some(Question::Still(length)) if length <= width && segments => probe.heard(length),
                Some(Question::Which(lengths)) => {
                    lengths.into_iter().filter(|length| *length <= width).for_each(|length| probe.heard(length));
                }
                _ => {}
            }
        }
        probe.limit()
    }

    #[test]
    fn the_limit_follows_what_passes() {
        let mut now = Instant::now();
        let mut probe = Probe::new(1172, 1414, 1414, now);
        assert_eq!(run(&mut probe, &mut now, 2_000, 9000, true), 1414);
        let narrow = run(&mut probe, &mut now, 900, 1300, true);
        assert!((1290..=1300).contains(&narrow), "{narrow}");
        assert!(run(&mut probe, &mut now, 60_000, 1300, true) >= narrow, "it stays");
        assert_eq!(run(&mut probe, &mut now, 31_000, 9000, true), 1414, "it became better");
        assert!(!probe.loses_segments());
    }

    #[test]
    fn a_path_begins_short_and_grows_at_once() {
        let mut now = Instant::now();
        let mut probe = Probe::new(1172, 1162, 8914, now);
        assert_eq!(probe.limit(), 1172);
        assert_eq!(run(&mut probe, &mut now, 1, 9000, true), 8914);
        let mut probe = Probe::new(1172, 1162, 8914, now);
        let found = run(&mut probe, &mut now, 2_000, 1450, true);
        assert!((1434..=1450).contains(&found), "{found}");
    }

    #[test]
    fn a_dead_path_is_asked_on_with_short_packets() {
        let mut now = Instant::now();
        let mut probe = Probe::new(1172, 1414, 1414, now);
        assert_eq!(run(&mut probe, &mut now, 10_000, 0, true), 1172);
        assert_eq!(run(&mut probe, &mut now, 300, 9000, true), 1414);
    }

    #[test]
    fn a_card_that_loses_segments_is_found_out() {
        let mut now = Instant::now();
        let mut probe = Probe::new(1172, 1414, 1414, now);
        assert_eq!(run(&mut probe, &mut now, 4_000, 9000, false), 1414);
        assert!(probe.loses_segments());
        let mut probe = Probe::new(1172, 1414, 1414, now);
        probe.refused(now);
        assert_eq!(run(&mut probe, &mut now, 2, 1300, true), 1291, "the kernel's word counts at once");
    }
}
