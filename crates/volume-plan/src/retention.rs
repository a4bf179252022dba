//! Which backups to keep. The rules are those of `restic forget`, with days and weeks in UTC.

use serde::{Deserialize, Serialize};

use crate::record::Backup;
use crate::values::{DAY, count};

/// The most backups that one rule may keep. Every backup is listed in the replicated state.
const KEEP_MAX: usize = 100;

/// How many backups to keep. A backup stays if any rule keeps it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// The newest backups.
    pub last: usize,
    /// The newest backup of each of this many days that have one.
    pub daily: usize,
    /// The newest backup of each of this many weeks that have one.
    pub weekly: usize,
}

impl Default for Retention {
    fn default() -> Self {
        Self { last: 24, daily: 7, weekly: 4 }
    }
}

impl Retention {
    /// Sets the rule `keep-last`, `keep-daily` or `keep-weekly`. Returns `None` for any other key.
    pub(crate) fn set(&mut self, key: &str, value: &str) -> Option<Result<(), String>> {
        let (field, least) = match key {
            "keep-last" => (&mut self.last, 1),
            "keep-daily" => (&mut self.daily, 0),
            "keep-weekly" => (&mut self.weekly, 0),
            _ => return None,
        };
        Some(count(value, least..=KEEP_MAX).map(|count| *field = count))
    }

    /// Returns the IDs of the backups to remove. `backups` is sorted oldest first. A pinned backup stays as long as its
    /// pin is in `pins`, and the newest backup always stays.
    #[must_use]
    pub fn expired(&self, backups: &[Backup], pins: &[String]) -> Vec<String> {
        // Each rule has a number of periods left, and the period of the last backup that it kept.
        let mut rules = [(self.last, None), (self.daily, None), (self.weekly, None)];
        let mut is_kept = |index: usize, backup: &Backup| {
            if let Some(pin) = &backup.pin {
                return pins.contains(pin) || index == 0;
            }
            // The Unix epoch was three days after a Monday.
            let day = backup.time.div_euclid(DAY);
            let mut is_kept = index == 0;
            for ((left, latest), period) in rules.iter_mut().zip([index as i64, day, (day + 3).div_euclid(7)]) {
                if *left > 0 && latest.replace(period) != Some(period) {
                    (*left, is_kept) = (*left - 1, true);
                }
            }
            is_kept
        };
        backups
            .iter()
            .rev()
            .enumerate()
            .filter(|(index, backup)| !is_kept(*index, backup))
            .map(|(_, backup)| backup.id.clone())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::HOUR;

    #[test]
    fn keeps_recent_daily_weekly_and_pinned_backups() {
        let pin =
            |hour| [(5, "live"), (6, "deleted")].iter().find(|(at, _)| *at == hour).map(|(_, pin)| (*pin).to_owned());
        let mut backups = Vec::new();
        for hour in 0..20 * 24 {
            backups.push(Backup { id: hour.to_string(), time: hour * HOUR, bytes: 0, pin: pin(hour) });
            let expired = Retention { last: 2, daily: 3, weekly: 3 }.expired(&backups, &["live".into()]);
            backups.retain(|backup| !expired.contains(&backup.id));
        }
        let kept: Vec<_> = backups.iter().map(|backup| (backup.time / DAY, backup.time % DAY / HOUR)).collect();
        // Days 10 and 17 are Sundays.
        assert_eq!(kept, [(0, 5), (10, 23), (17, 23), (18, 23), (19, 22), (19, 23)]);
    }
}
