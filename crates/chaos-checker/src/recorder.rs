//! Collects the results of all clients, and notices when the checker itself does not run.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::observations::{Attempt, Client, Observations, Sample, Status, VolumeWrite};

/// How often the clients' thread proves that it runs.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);

/// A longer gap between two heartbeats is a stall.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);

pub(crate) struct Recorder {
    started: Instant,
    last_heartbeat: Mutex<Duration>,
    timeline: Option<File>,
    pub(crate) observations: Mutex<Observations>,
    /// The client's node and the ID of each acknowledged API write that is not audited yet.
    pub(crate) api_writes: Mutex<Vec<(String, u64)>>,
    /// The acknowledged writes that the volume must have.
    pub(crate) volume_writes: Mutex<Vec<Sample<VolumeWrite>>>,
}

impl Recorder {
    pub(crate) fn new(timeline: Option<&Path>) -> io::Result<Self> {
        Ok(Self {
            started: Instant::now(),
            last_heartbeat: Mutex::default(),
            timeline: timeline.map(File::create).transpose()?,
            observations: Mutex::default(),
            api_writes: Mutex::default(),
            volume_writes: Mutex::default(),
        })
    }

    /// Returns the current time. A stall that has just ended is recorded first, whichever task wakes up first.
    pub(crate) fn now(&self) -> Duration {
        let mut last_heartbeat = self.last_heartbeat.lock();
        let now = self.started.elapsed();

        if now > *last_heartbeat + STALL_THRESHOLD {
            self.observations.lock().stalls.push(*last_heartbeat..now);
            *last_heartbeat = now;
        }
        now
    }

    /// Records regularly that the checker is running, so that [`Self::now`] can detect a stall. It must run on the
    /// clients' thread.
    pub(crate) async fn send_heartbeats(&self) {
        loop {
            let now = self.now();
            *self.last_heartbeat.lock() = now;
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    /// Adds a line to the timeline, with the time of day that the nodes' logs use.
    pub(crate) fn log(&self, event: impl Display) {
        let Some(mut timeline) = self.timeline.as_ref() else { return };

        let line = format!("{:.1} {:.0?} {event}\n", clock::now(), self.started.elapsed());
        if let Err(error) = timeline.write_all(line.as_bytes()) {
            eprintln!("cannot write the timeline: {error}");
        }
    }

    /// Records a client's result, and logs it if it differs from the last. A failure during a stall of the checker is
    /// recorded as [`Attempt::Starved`].
    pub(crate) fn record_attempt(&self, client: &Client, sent: Duration, mut value: Attempt) {
        let finished = self.now();
        let mut observations = self.observations.lock();
        if matches!(value, Attempt::Failed(_)) && !observations.starved(sent..finished).is_zero() {
            value = Attempt::Starved;
        }

        // A client that never worked has no series any more.
        let Some(samples) = observations.attempts.get_mut(client) else { return };
        if samples.last().is_none_or(|last| last.value != value) {
            self.log(format_args!("{client}: {value}"));
        }
        samples.push(Sample { sent, finished, value });
    }

    /// Records whether a Node has the taint of an ejected member, and logs a change.
    pub(crate) fn record_fitness(&self, node: &str, is_ejected: bool) {
        let ejections = &mut self.observations.lock().ejections;
        if is_ejected && ejections.current.insert(node.to_owned()) {
            ejections.new.insert(node.to_owned());
            self.log(format_args!("{node} is ejected"));
        }
        if !is_ejected && ejections.current.remove(node) {
            self.log(format_args!("{node} is no longer ejected"));
        }
    }

    pub(crate) fn record_status(&self, node: &str, sent: Duration, value: Status) {
        let finished = self.now();
        let mut observations = self.observations.lock();

        let samples = observations.statuses.entry(node.to_owned()).or_default();
        if samples.last().is_none_or(|last| last.value != value) {
            self.log(format_args!("status of {node}: {value:?}"));
        }
        samples.push(Sample { sent, finished, value });
    }
}
