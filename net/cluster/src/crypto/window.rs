//! Replay protection: a sliding window over packet counters (RFC 6479). Does no I/O.

/// Window size in 64-bit words. A packet reordered by more than 8,128 is dropped. A fast link carries that many in a
/// few milliseconds.
const WORDS: usize = 128;

const WORD_BITS: u64 = u64::BITS as u64;

/// How many counters the window always covers. The newest word is only partly in use.
const WIDTH: u64 = (WORDS as u64 - 1) * WORD_BITS;

/// The replay window.
#[derive(Debug)]
pub struct ReplayWindow {
    /// The highest counter received.
    pub top: u64,
    seen: [u64; WORDS],
}

impl Default for ReplayWindow {
    fn default() -> Self {
        Self::new()
    }
}

impl ReplayWindow {
    /// Creates an empty window. Counters start at 1.
    pub fn new() -> Self {
        Self { top: 0, seen: [0; WORDS] }
    }

    /// Returns whether this counter is new. Call this before decrypting, which costs more.
    pub fn is_new(&self, counter: u64) -> bool {
        if counter > self.top {
            return true;
        }
        if self.top - counter >= WIDTH {
            return false;
        }

        let (word, bit) = bit_position(counter);
        self.seen[word] & bit == 0
    }

    /// Records the counter of an authenticated packet. Returns whether it was new.
    pub fn record(&mut self, counter: u64) -> bool {
        // Check again, because a copy of the packet may have been recorded since the caller's `is_new`.
        if !self.is_new(counter) {
            return false;
        }
        if counter > self.top {
            self.advance_to(counter);
        }

        let (word, bit) = bit_position(counter);
        self.seen[word] |= bit;
        true
    }

    /// Moves the window forward, and clears the words that it reuses.
    fn advance_to(&mut self, counter: u64) {
        let top_word = self.top / WORD_BITS;
        let new_words = counter / WORD_BITS - top_word;
        for step in 1..=new_words.min(WORDS as u64) {
            let word = (top_word + step) % WORDS as u64;
            self.seen[word as usize] = 0;
        }

        self.top = counter;
    }
}

/// Returns the index of a counter's word, and the mask of its bit.
fn bit_position(counter: u64) -> (usize, u64) {
    let word = counter / WORD_BITS % WORDS as u64;
    (word as usize, 1 << (counter % WORD_BITS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_each_counter_once_within_window() {
        let mut window = ReplayWindow::new();
        for (counter, expect) in [
            (1, true),
            (1, false),
            (100, true),
            (2, true),
            (2, false),
            (100, false),
            (20_000, true),
            (100, false),
            (11_872, false),
            (11_873, true),
            (11_873, false),
            (19_999, true),
            (1 << 40, true),
            (20_001, false),
            ((1 << 40) - 8127, true),
            ((1 << 40) - 8128, false),
            (u64::MAX, true),
            (u64::MAX, false),
        ] {
            assert_eq!((window.is_new(counter), window.record(counter)), (expect, expect), "{counter}");
        }
    }
}
