//! Decides which processes hang. Does no I/O.
//!
//! Rounds are counted instead of time. The watcher stands still with a paused machine, so a pause costs one round.

use std::collections::BTreeMap;

use progress::{Heartbeats, Process, Role};

use super::activity::Activity;

/// Returns how many rounds a process may go without a heartbeat.
fn rounds_max(role: Role) -> u32 {
    match role {
        // No lease is enforced in the meantime, and a restart costs nothing.
        Role::Watchdog => 2,
        Role::Dataplane | Role::Logger | Role::Guard => 3,
        // Pods keep serving without it, and its restart costs the most.
        Role::Control => 5,
    }
}

/// What the earlier rounds found.
#[derive(Debug, Default)]
pub(super) struct History(BTreeMap<Process, Record>);

#[derive(Debug, Default)]
struct Record {
    heartbeats: i64,
    rounds_missed: u32,
}

impl History {
    /// Takes the result of one round, and returns the processes that have just been found to hang.
    pub(super) fn update(&mut self, heartbeats: &Heartbeats, activity: impl Fn(Process) -> Activity) -> Vec<Process> {
        self.0.retain(|process, _| heartbeats.contains_key(process));

        let mut hung = Vec::new();
        for (&process, &count) in heartbeats {
            let record = self.0.entry(process).or_default();
            if record.heartbeats != count {
                *record = Record { heartbeats: count, rounds_missed: 0 };
                continue;
            }

            // A replacement would wait for the same disk or CPU.
            if activity(process) == Activity::WaitingForMachine {
                continue;
            }

            record.rounds_missed += 1;
            if record.rounds_missed == rounds_max(process.role) {
                hung.push(process);
            }
        }

        hung
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kills_once_after_enough_unexcused_rounds() {
        // One character for each round: a heartbeat (+), stuck (-), waiting for the machine (w), or exited (x).
        let cases: [(Role, &str, &[usize]); 8] = [
            (Role::Control, "+-------", &[5]),
            (Role::Dataplane, "+-------", &[3]),
            (Role::Watchdog, "+--", &[2]),
            (Role::Watchdog, "+-+-+-+", &[]),
            (Role::Dataplane, "+--+--+", &[]),
            (Role::Logger, "+wwwwwwww-+", &[]),
            (Role::Logger, "+-w-w-", &[5]),
            (Role::Dataplane, "+--xxxx", &[]),
        ];

        for (role, rounds, expected) in cases {
            let mut history = History::default();
            let mut heartbeats = Heartbeats::new();
            let mut killed_in = Vec::new();

            for (round, event) in rounds.chars().enumerate() {
                match event {
                    '+' => *heartbeats.entry(Process { role, pid: 7 }).or_default() += 1,
                    'x' => heartbeats.clear(),
                    _ => {}
                }

                let activity = if event == 'w' { Activity::WaitingForMachine } else { Activity::Stuck };
                killed_in.extend(history.update(&heartbeats, |_| activity).iter().map(|_| round));
            }
            assert_eq!(killed_in, expected, "{role:?} {rounds}");
        }
    }
}
