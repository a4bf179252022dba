//! Kills pods at a deadline, even if Mesh has died or hangs.
//!
//! Mesh writes the deadlines to a file, and a helper process enforces them. The helper holds a lock on the file's
//! directory, so a later Mesh process can tell that it runs. The file is a **stable format**, because the helper
//! outlives an upgrade.

mod cgroups;
pub(crate) mod process;

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use host_fs::atomic;
use serde::{Deserialize, Serialize};

pub use self::cgroups::{has_processes, is_killed};

/// The watchdog's directory within the state directory.
pub const DIRECTORY: &str = "watchdog";

const FILE: &str = "deadlines.json";

/// Returns `CLOCK_BOOTTIME`, rounded up to a second. A deadline that is a whole number of seconds after one reading
/// therefore passes up to a second early, and never late.
#[must_use]
pub fn now() -> Duration {
    Duration::from_secs(rustix::system::sysinfo().uptime.try_into().unwrap_or_default())
}

/// Pods that share a deadline.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// From this value of [`now`] on, the pods' processes are killed.
    pub deadline: Option<Duration>,
    /// The cgroup of each pod, by UID.
    pub pods: BTreeMap<String, PathBuf>,
}

/// Groups by name.
pub type Groups = BTreeMap<String, Group>;

#[derive(Serialize, Deserialize)]
struct Contents {
    boot: String,
    groups: Groups,
}

/// The handle to a node's watchdog. All methods block.
#[derive(Debug)]
pub struct Watchdog {
    dir: PathBuf,
    program: Option<PathBuf>,
    /// What the file holds, if this process wrote it.
    written: Option<Groups>,
}

impl Watchdog {
    /// `program` must call [`crate::helper_main`]. Without one, as on a simulated machine, deadlines are only stored.
    #[must_use]
    pub fn new(state_dir: &Path, program: Option<PathBuf>) -> Self {
        Self { dir: state_dir.join(DIRECTORY), program, written: None }
    }

    /// Returns the groups that were last set, or none if that was before a reboot or the file is damaged.
    #[must_use]
    pub fn load(&self) -> Groups {
        match (read(&self.dir), boot()) {
            (Ok(contents), Ok(boot)) if contents.boot == boot => contents.groups,
            _ => Groups::new(),
        }
    }

    /// Replaces the groups, and starts the helper if they need one and none runs.
    ///
    /// # Errors
    /// Fails if the deadlines may not be enforced.
    pub fn set(&mut self, groups: Groups) -> io::Result<()> {
        let needs_helper = has_deadline(&groups);
        let path = self.dir.join(FILE);

        // Without groups, a missing file need not be created.
        let is_current = if path.exists() { self.written.as_ref() == Some(&groups) } else { groups.is_empty() };
        if !is_current {
            let contents = Contents { boot: boot()?, groups };
            fs::create_dir_all(&self.dir)?;
            // The deadlines end with this boot, so the file needs no sync.
            atomic::write_unsynced(&path, &serde_json::to_vec(&contents)?, 0o644)?;
            self.written = Some(contents.groups);
        }

        if needs_helper { self.ensure_running() } else { Ok(()) }
    }

    /// Starts the watchdog's helper process unless it is running, and waits until it is ready.
    fn ensure_running(&self) -> io::Result<()> {
        let Some(program) = &self.program else { return Ok(()) };
        let lock = File::open(&self.dir)?;

        // A running helper holds the lock, and will read the new deadlines by itself.
        if !try_lock(&lock)? {
            return Ok(());
        }

        // The helper inherits the lock as its input. Its own process group keeps a terminal's signals away.
        let mut command = Command::new(program);
        command.arg0("mesh").arg(process::SUBCOMMAND).arg(&self.dir).process_group(0);
        progress::share_with(&mut command);
        let mut helper = command.stdin(lock).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;

        let output = helper.stdout.take();
        // The thread reaps the helper, which would otherwise remain as a zombie.
        thread::Builder::new().name("watchdog".into()).spawn(move || helper.wait())?;

        // The helper prints one byte once it has read the deadlines.
        match output.map(|mut output| output.read(&mut [0])).transpose()? {
            Some(1) => Ok(()),
            _ => Err(io::Error::other("the watchdog process exited at its start")),
        }
    }
}

fn has_deadline(groups: &Groups) -> bool {
    groups.values().any(|group| group.deadline.is_some() && !group.pods.is_empty())
}

fn read(dir: &Path) -> io::Result<Contents> {
    Ok(serde_json::from_slice(&fs::read(dir.join(FILE))?)?)
}

fn try_lock(file: &File) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Identifies this boot, in case the state directory is on a disk. A restarted container keeps the kernel's boot ID,
/// but its first process has a new start time.
fn boot() -> io::Result<String> {
    /// The index of `starttime` among the fields after the command name. See `proc_pid_stat(5)`.
    const START_TIME: usize = 19;

    let kernel = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    let init = fs::read_to_string("/proc/1/stat")?;
    let started = init.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(START_TIME));

    Ok(format!("{} {}", kernel.trim(), started.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_a_stored_file_only_in_the_same_boot() {
        let stored = r#"{"boot":"BOOT","groups":{"v":{"deadline":{"secs":7,"nanos":0},"pods":{"a":"/poda"}}}}"#;
        let dir = tempfile::tempdir().unwrap();
        let watchdog = Watchdog::new(dir.path(), None);
        fs::create_dir(&watchdog.dir).unwrap();

        fs::write(watchdog.dir.join(FILE), stored).unwrap();
        assert!(watchdog.load().is_empty());

        fs::write(watchdog.dir.join(FILE), stored.replace("BOOT", &boot().unwrap())).unwrap();
        assert_eq!(watchdog.load()["v"].deadline, Some(Duration::from_secs(7)));
    }
}
