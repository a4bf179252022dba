//! Finds out from `/proc` why a process makes no progress.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use nix::sys::signal::Signal;

/// A thread must be in the same state in all samples. A healthy one also waits for a disk or a CPU now and then.
const SAMPLES: usize = 5;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// A runnable thread is starved if it got less CPU time than this during the samples, in ticks of 10 ms. That is a
/// quarter of a core. A thread that gets more, and still finishes nothing, spins.
const STARVED_TICKS: u64 = 20;

/// Why a process makes no progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    /// It is stopped, deadlocked or spinning.
    Stuck,
    /// It waits for a disk, for swapped memory or for a CPU.
    WaitingForMachine,
}

/// One reading of a thread's `proc_pid_stat(5)`.
#[derive(Clone, Copy, Debug)]
struct Sample {
    state: char,
    cpu_ticks: u64,
}

/// Observes a process for about a second.
pub(super) fn observe(pid: i32) -> Activity {
    let mut threads: BTreeMap<_, Vec<Sample>> = BTreeMap::new();

    for _ in 0..SAMPLES {
        thread::sleep(SAMPLE_INTERVAL);
        for task in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
            threads.entry(task.file_name()).or_default().extend(sample(&task.path()));
        }
    }

    classify(&Vec::from_iter(threads.into_values()))
}

fn sample(task: &Path) -> Option<Sample> {
    /// The fields between the state and the user time.
    const BETWEEN: usize = 10;

    let stat = fs::read_to_string(task.join("stat")).ok()?;
    // The state follows the thread's name in parentheses, which may itself contain spaces and parentheses.
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');

    let state = fields.next()?.chars().next()?;
    let user: u64 = fields.nth(BETWEEN)?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(Sample { state, cpu_ticks: user + system })
}

/// Decides from each thread's samples. In `/proc`, state `T` is stopped, `R` is runnable and `D` waits for I/O.
fn classify(threads: &[Vec<Sample>]) -> Activity {
    // A stopped process stays stopped when its disk recovers.
    if threads.iter().any(|samples| is_always_in(samples, "T")) {
        return Activity::Stuck;
    }

    if threads.iter().any(|samples| waits_for_machine(samples)) { Activity::WaitingForMachine } else { Activity::Stuck }
}

/// Returns whether a thread was always runnable or waiting for I/O, and got little CPU time.
fn waits_for_machine(samples: &[Sample]) -> bool {
    let [first, .., last] = samples else { return false };
    is_always_in(samples, "RD") && last.cpu_ticks.saturating_sub(first.cpu_ticks) < STARVED_TICKS
}

fn is_always_in(samples: &[Sample], states: &str) -> bool {
    samples.len() == SAMPLES && samples.iter().all(|sample| states.contains(sample.state))
}

/// Returns whether a process was told to exit, and has not been able to take the signal.
pub(super) fn has_pending_exit(pid: i32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("ShdPnd:")).unwrap_or_default();
    let pending = u64::from_str_radix(mask.trim(), 16).unwrap_or_default();

    // Bit 0 of the mask stands for signal 1.
    [Signal::SIGTERM, Signal::SIGINT, Signal::SIGKILL].iter().any(|signal| pending & (1 << (*signal as u32 - 1)) != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(states: &str, ticks_per_sample: u64) -> Vec<Sample> {
        states.chars().zip(0..).map(|(state, index)| Sample { state, cpu_ticks: index * ticks_per_sample }).collect()
    }

    #[test]
    fn only_a_lasting_wait_for_the_machine_is_an_excuse() {
        let cases = [
            ("deadlocked", "SSSSS", "SSSSS", 0, Activity::Stuck),
            ("deadlocked beside a working thread", "SSSSS", "RSRDS", 1, Activity::Stuck),
            ("deadlocked beside a short-lived thread", "SSSSS", "RR", 0, Activity::Stuck),
            ("spinning", "SSSSS", "RRRRR", 20, Activity::Stuck),
            ("stopped while its disk hangs", "TTTTT", "DDDDD", 0, Activity::Stuck),
            ("hung disk", "SSSSS", "DDDDD", 0, Activity::WaitingForMachine),
            ("starved", "SSSSS", "RRRRR", 1, Activity::WaitingForMachine),
            ("swapping", "SSSSS", "DRDDR", 1, Activity::WaitingForMachine),
        ];

        for (name, main, other, ticks, expected) in cases {
            assert_eq!(classify(&[samples(main, 0), samples(other, ticks)]), expected, "{name}");
        }
    }

    #[test]
    fn reads_the_calling_thread_as_running() {
        assert_eq!(sample(Path::new("/proc/thread-self")).unwrap().state, 'R');
    }
}
