//! Which backups to keep. The rules are those of `restic forget`, with days and weeks in UTC.

use std::collections::BTreeSet;

use volume_types::retention::Retention;

use crate::record::Backup;
use crate::values::{DAY, HOUR, SettingError, count};

/// The most backups that one rule may keep. Every backup is listed in the replicated state.
const KEEP_MAX: usize = 100;

/// If the clock and the uptime drift apart by more than this many seconds, the clock has jumped or the cluster was down.
const JUMP_MIN: i64 = HOUR;

/// Sets the rule `keep-last`, `keep-daily` or `keep-weekly`. Returns `None` for any other key.
pub(crate) fn set(retention: &mut Retention, key: &str, value: &str) -> Option<Result<(), SettingError>> {
    let (field, least) = match key {
        "keep-last" => (&mut retention.last, 1),
        "keep-daily" => (&mut retention.daily, 0),
        "keep-weekly" => (&mut retention.weekly, 0),
        _ => return None,
    };
    Some(count(value, least..=KEEP_MAX).map(|count| *field = count))
}

/// Returns the IDs of the scheduled backups that the rules keep. `backups` is sorted oldest first.
pub(crate) fn kept<'a>(
    retention: &Retention,
    backups: impl IntoIterator<Item = &'a Backup>,
    uptime: i64,
) -> BTreeSet<&'a str> {
    let mut scheduled: Vec<&Backup> =
        backups.into_iter().filter(|backup| backup.pin.is_none() && !backup.is_interim).collect();
    scheduled.reverse();

    let rules = [
        Rule { count: retention.last, seconds: HOUR, shares_period: |_, _| false },
        Rule { count: retention.daily, seconds: DAY, shares_period: |a, b| day(a) == day(b) },
        Rule { count: retention.weekly, seconds: 7 * DAY, shares_period: |a, b| week(a) == week(b) },
    ];
    rules.iter().flat_map(|rule| rule.kept(&scheduled, uptime)).collect()
}

/// Keeps the newest backup of each of `count` periods.
struct Rule {
    count: usize,
    /// The usual length of a period.
    seconds: i64,
    shares_period: fn(&Backup, &Backup) -> bool,
}

impl Rule {
    /// Returns the IDs of the backups that this rule keeps.
    fn kept<'a>(&self, newest_first: &[&'a Backup], uptime: i64) -> Vec<&'a str> {
        let Some(newest) = newest_first.first() else { return Vec::new() };
        if self.count == 0 {
            return Vec::new();
        }

        let mut kept = vec![newest.id.as_str()];
        let mut periods = 1;

        for (newer, older) in newest_first.iter().zip(&newest_first[1..]) {
            if (self.shares_period)(newer, older) {
                continue;
            }

            // A period that only the clock has seen must not displace a real one.
            let is_young = older.uptime.is_some_and(|taken| uptime - taken < self.seconds * self.count as i64);
            if !(is_young && has_jumped(newer, older)) {
                periods += 1;
            }

            if periods > self.count || kept.len() == self.count + KEEP_MAX {
                break;
            }
            kept.push(&older.id);
        }

        kept
    }
}

/// Returns whether the clock and the uptime advanced by very different amounts between two backups.
fn has_jumped(newer: &Backup, older: &Backup) -> bool {
    let offset = |backup: &Backup| backup.uptime.map(|uptime| backup.time - uptime);
    offset(newer).zip(offset(older)).is_some_and(|(after, before)| (after - before).abs() > JUMP_MIN)
}

fn day(backup: &Backup) -> i64 {
    backup.time.div_euclid(DAY)
}

fn week(backup: &Backup) -> i64 {
    // The Unix epoch was three days after a Monday.
    (day(backup) + 3).div_euclid(7)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOURS: i64 = 20 * 24;

    fn add(backups: &mut Vec<Backup>, time: i64, uptime: i64) {
        backups.push(Backup { id: uptime.to_string(), time, uptime: Some(uptime), ..Backup::default() });

        let all = backups.clone();
        let kept = kept(&Retention { last: 2, daily: 3, weekly: 3 }, &all, uptime);
        backups.retain(|backup| kept.contains(backup.id.as_str()));
    }

    fn hourly() -> Vec<Backup> {
        let mut backups = Vec::new();
        for hour in 0..HOURS {
            add(&mut backups, hour * HOUR, hour * HOUR);
        }
        backups
    }

    #[test]
    fn keeps_recent_daily_and_weekly_backups() {
        let kept: Vec<_> = hourly().iter().map(|backup| (backup.time / DAY, backup.time % DAY / HOUR)).collect();

        // Days 10 and 17 are Sundays.
        assert_eq!(kept, [(10, 23), (17, 23), (18, 23), (19, 22), (19, 23)]);
    }

    #[test]
    fn wrong_clock_expires_nothing() {
        for jump in [2 * HOUR, 20 * DAY, -20 * DAY, 9000 * DAY] {
            let mut backups = hourly();
            let now = (HOURS - 1) * HOUR;

            add(&mut backups, now + 1 + jump, now + 1);
            add(&mut backups, now + 15, now + 15);

            assert!(backups.starts_with(&hourly()), "{jump}: {backups:?}");
        }
    }
}
