//! Fills a stopped node's archives as far as their default retention allows. `docs/internals/formats.md` has the
//! layouts.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use jiff::{SignedDuration, Timestamp};

/// What five CronJobs leave if each runs every minute for the 72 hours that logs are retained.
const ARCHIVED_PODS: i32 = 21_600;
const POD_INTERVAL: SignedDuration = SignedDuration::from_secs(12);

/// The retention of metrics and of Events, in hours.
const HOURS: i32 = 360;

/// Together these files are just below the limit for Events.
const EVENT_FILES: i32 = 120;
const EVENT_FILE_BYTES: usize = 1 << 20;

pub(super) fn fill(data_dir: &Path) -> Result<()> {
    let now = Timestamp::now();

    archive_pods(&data_dir.join("logs"), now)?;
    repeat_metrics(&data_dir.join("history"), now)?;
    archive_events(&data_dir.join("logs/events"), now)
}

fn archive_pods(logs: &Path, now: Timestamp) -> Result<()> {
    fs::create_dir_all(logs.join("labels"))?;

    for number in 0..ARCHIVED_PODS {
        let at = now - POD_INTERVAL * number;
        let uid = format!("00000000-0000-4000-8000-{number:012}");
        let dir = logs.join(format!("kept/default_tick-{number}_{uid}/main"));
        let line = format!("{at:.9} stdout F done\n");

        fs::create_dir_all(&dir)?;
        fs::write(dir.join(format!("0.log.{0}-{0}.zst", at.as_nanosecond())), zstd::encode_all(line.as_bytes(), 1)?)?;
        fs::write(logs.join(format!("labels/{uid}.json")), format!(r#"{{"job-name":"tick-{number}"}}"#))?;
    }
    Ok(())
}

/// Copies the largest hour of each kind of file to every hour that has none.
fn repeat_metrics(history: &Path, now: Timestamp) -> Result<()> {
    let files: Vec<_> = fs::read_dir(history)?.flatten().map(|entry| entry.path()).collect();
    let current_hour = now.as_second() / 3600;

    for extension in ["figures", "journal"] {
        let of_kind = files.iter().filter(|path| path.extension().is_some_and(|own| own == extension));
        let largest = of_kind.max_by_key(|path| path.metadata().map_or(0, |metadata| metadata.len()));
        let largest = largest.with_context(|| format!("the node has written no .{extension} file"))?;

        for age in 1..i64::from(HOURS) {
            let path = history.join(format!("{}.{extension}", current_hour - age));
            if !path.exists() {
                fs::copy(largest, path)?;
            }
        }
    }
    Ok(())
}

fn archive_events(events: &Path, now: Timestamp) -> Result<()> {
    let event = r#"{"metadata":{"name":"tick","namespace":"default"},"reason":"Completed","type":"Normal"}"#;
    let span = SignedDuration::from_hours(1) * HOURS / EVENT_FILES;
    fs::create_dir_all(events)?;

    for number in 0..EVENT_FILES {
        let last = now - span * number;
        let first = last - span;

        // A file may consist of many frames.
        let frame = zstd::encode_all(format!("{last:.9} stdout F {event}\n").as_bytes(), 1)?;
        let name = format!("{}-{}.zst", first.as_nanosecond(), last.as_nanosecond());
        fs::write(events.join(name), frame.repeat(EVENT_FILE_BYTES / frame.len()))?;
    }
    Ok(())
}
