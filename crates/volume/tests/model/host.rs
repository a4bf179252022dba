//! A node that can crash. Its repositories have restic's layout, but a snapshot file holds the rows themselves.

use std::cell::Cell;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use volume::disk::Disk;
use volume::{Capture, Hook, Host, PauseLimit};
use volume_core::lease::{Lease, Terms};
use volume_core::{Assignment, Task};
use volume_data::job::Job;
use volume_data::replica::{self, Original, ReceiverError, Sent};
use volume_data::repository::{Coverage, Label, Snapshot};
use volume_data::store::{Directory, file_name};
use volume_data::transfer::Pass;
use volume_data::{Pause, Store};

use crate::leases::LeaseKey;
use crate::pods::{Container, DUMP, ROWS};
use crate::world::World;

/// A snapshot file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Saved {
    pub(crate) volume: String,
    pub(crate) rows: String,
    /// The true order of the backups.
    pub(crate) serial: u64,
    pub(crate) incarnation: u64,
    time: i64,
    pub(crate) tags: Vec<String>,
}

pub(crate) struct Machine<'a> {
    pub(crate) world: &'a World,
    pub(crate) assignment: &'a Assignment,
    pub(crate) serial: u64,
    /// How many calls succeed before the node crashes.
    pub(crate) calls_left: Cell<usize>,
    pub(crate) job: Job,
    /// Whether the task has killed the containers of its volumes.
    pub(crate) has_killed: Cell<bool>,
}

/// The model's containers write only between tasks.
struct NoWriters;

impl Pause for NoWriters {
    fn while_paused(&self, work: &mut dyn FnMut(Option<Instant>) -> io::Result<()>) -> io::Result<Duration> {
        work(None).map(|()| Duration::ZERO)
    }
}

impl Machine<'_> {
    fn survive(&self) -> io::Result<()> {
        self.calls_left.set(self.calls_left.get().checked_sub(1).ok_or_else(|| io::Error::other("crashed"))?);
        Ok(())
    }

    fn reach(&self, node: &str) -> io::Result<()> {
        if self.world.state.cluster.is_up(node) { Ok(()) } else { Err(io::Error::other("unreachable")) }
    }

    fn lease_key(&self) -> LeaseKey {
        LeaseKey { machine: self.name().to_owned(), volume: self.assignment.parts[0].name().to_owned() }
    }

    fn store_on(&self, node: &str) -> io::Result<()> {
        if self.world.can_store(node) { Ok(()) } else { Err(ReceiverError::wrap("the disk stores nothing")) }
    }

    fn container(&self) -> Option<&Container> {
        let volume = &self.assignment.parts[0].subject.volume.handle;
        self.world
            .containers
            .iter()
            .find(|container| container.node == self.name() && container.app.volumes.contains(volume))
    }

    fn write_rows(&self, dir: &Path, rows: &str) -> io::Result<()> {
        fs::write(dir.join(ROWS), &rows[..rows.len() / 2])?;
        self.survive()?;
        fs::write(dir.join(ROWS), rows)
    }

    fn copy_tree(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::create_dir_all(to)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                self.copy_tree(&entry.path(), &to.join(entry.file_name()))?;
            } else {
                self.write_rows(to, &fs::read_to_string(entry.path())?)?;
            }
        }
        Ok(())
    }
}

impl Host for Machine<'_> {
    fn name(&self) -> &str {
        self.assignment.node.as_deref().unwrap_or("leader")
    }

    fn disk(&self) -> Disk {
        self.world.disk(self.name())
    }

    fn job(&self) -> &Job {
        &self.job
    }

    fn store(&self, part: usize) -> io::Result<Arc<dyn Store>> {
        let repository = self.assignment.parts[part].repository.as_ref().unwrap();
        repository.location.peer().map_or(Ok(()), |peer| self.reach(peer))?;
        self.survive()?;

        Ok(Arc::new(Directory(self.world.directory(repository))))
    }

    fn snapshots(&self, part: usize) -> io::Result<Vec<Snapshot>> {
        let store = self.store(part)?;

        let mut snapshots = Vec::new();
        for (path, _) in store.list("snapshots")? {
            let Saved { rows, time, tags, .. } = serde_json::from_slice(&store.read(&path, None)?)?;
            snapshots.push(Snapshot {
                id: path.replace("snapshots/", ""),
                time,
                bytes: rows.len() as u64,
                pin: None,
                tags,
            });
        }

        Ok(snapshots)
    }

    fn back_up(&self, captures: Vec<Capture>, _: bool, _: PauseLimit) -> io::Result<Duration> {
        let mut files = Vec::new();
        for (capture, part) in captures.into_iter().zip(&self.assignment.parts) {
            let dir = capture.root.join(capture.dump.unwrap_or_default());
            fs::metadata(&dir)?;

            files.push(serde_json::to_vec(&Saved {
                volume: part.name().to_owned(),
                rows: fs::read_to_string(dir.join(ROWS)).unwrap_or_default(),
                serial: self.serial,
                incarnation: *self.world.truth.owned.last().unwrap(),
                time: capture.label.time,
                tags: capture.label.tags,
            })?);
        }

        for (part, file) in files.into_iter().enumerate() {
            let store = self.store(part)?;
            store.write("config", "".into())?;
            store.write(&format!("snapshots/{}", file_name(&file)), file.into())?;
        }

        Ok(Duration::ZERO)
    }

    fn back_up_state(&self, _: &Label) -> io::Result<()> {
        unreachable!("the model copies the state in memory")
    }

    fn verify(&self, _: Coverage) -> io::Result<()> {
        self.store(0)?.read("config", None).map(drop)
    }

    fn prune(&self, _: bool) -> io::Result<()> {
        self.survive()
    }

    fn repair(&self, _: usize) -> io::Result<()> {
        unreachable!("the model damages no repository")
    }

    fn unrestorable(&self, _: usize) -> io::Result<Vec<String>> {
        unreachable!("the model damages no repository")
    }

    fn restore(&self, id: &str, into: &Path) -> io::Result<()> {
        self.store_on(self.name())?;
        let saved: Saved = serde_json::from_slice(&self.store(0)?.read(&format!("snapshots/{id}"), None)?)?;
        self.write_rows(into, &saved.rows)
    }

    fn run_hooks(&self, hook: Hook) -> io::Result<bool> {
        let Some(container) = self.container().filter(|container| container.app.has_hook) else { return Ok(false) };
        let live = self.disk().volume(&container.app.volumes[0])?.live();

        match hook {
            Hook::Pre => {
                let rows = fs::read_to_string(live.join(ROWS))?;
                fs::create_dir_all(live.join(DUMP))?;
                self.write_rows(&live.join(DUMP), &rows)?;
            }
            Hook::Post => fs::remove_file(live.join(DUMP).join(ROWS))?,
        }

        Ok(true)
    }

    fn wait_until_unused(&self) -> io::Result<()> {
        self.survive()?;
        self.container().map_or(Ok(()), |_| Err(io::Error::other("in use")))
    }

    fn kill_pods(&self) -> io::Result<()> {
        self.survive()?;
        self.has_killed.set(true);
        Ok(())
    }

    fn send(&self, operation: u64, pass: Pass<'_>) -> io::Result<u64> {
        let Task::Send { to, .. } = &self.assignment.task else { unreachable!("only a move sends") };
        self.reach(to)?;
        self.store_on(to)?;

        let receiver = self.world.disk(to).volume(self.assignment.parts[0].name())?;
        self.copy_tree(pass.root, &receiver.incoming(operation, false)?)?;
        receiver.mark_complete(operation).map(|()| 0)
    }

    fn replicate(&self, originals: &[Original<'_>], _: PauseLimit) -> io::Result<Sent> {
        let Task::Replicate { to, .. } = &self.assignment.task else { unreachable!("only a refresh replicates") };
        self.reach(to)?;
        self.store_on(to)?;

        let volumes: Vec<_> = self.assignment.parts.iter().map(|part| part.subject.volume.clone()).collect();
        let replicas = volume::open_replicas(&self.world.disk(to), &volumes);

        // A crash cuts the stream somewhere in its few hundred bytes.
        let limit = (self.calls_left.get() as u64).saturating_mul(self.serial % 200);
        let (changes_in, changes_out) = io::pipe()?;
        let (replies_in, replies_out) = io::pipe()?;

        std::thread::scope(|scope| {
            scope.spawn(|| replica::receive(replicas, volumes[0].revision, changes_in.take(limit), replies_out));
            replica::send(originals, &NoWriters, replies_in, changes_out, &self.job)
        })
    }

    fn has_pledged(&self) -> io::Result<bool> {
        Ok(self.world.pledges.contains_key(&self.lease_key()))
    }

    fn accept_lease(&self, terms: &Terms) -> io::Result<()> {
        let key = self.lease_key();
        let mut leases = self.world.leases.borrow_mut();

        let lease = Lease::accept(leases.remove(&key), terms.clone(), self.world.monotonic_time());
        leases.insert(key, lease);
        self.survive()
    }
}
