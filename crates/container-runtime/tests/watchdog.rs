//! Tests the watchdog process with real cgroups.

#![cfg(test)]

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use container_runtime::freezer;
use container_runtime::watchdog::{self, Group, Groups, Watchdog};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(20);

/// A pod's cgroup with one container, and a state directory.
struct Pod {
    state_dir: TempDir,
    cgroup: PathBuf,
    cgroup_dir: PathBuf,
    process: Option<Child>,
}

impl Pod {
    fn new(name: &str) -> Self {
        let cgroup = PathBuf::from(format!("pod-mesh-test-{}-{name}", std::process::id()));
        let cgroup_dir = freezer::directory(Path::new("/")).unwrap().unwrap().join(&cgroup);
        fs::create_dir_all(cgroup_dir.join("container")).expect("this test needs a writable cgroup file system");

        Self { state_dir: tempfile::tempdir().unwrap(), cgroup, cgroup_dir, process: None }
    }

    fn start(&mut self) {
        let process = self.process.insert(Command::new("sleep").arg("60").spawn().unwrap());
        fs::write(self.cgroup_dir.join("container/cgroup.procs"), process.id().to_string()).unwrap();
    }

    fn freeze(&self) {
        let frozen = fs::write(self.cgroup_dir.join("cgroup.freeze"), "1");
        frozen.or_else(|_| fs::write(self.cgroup_dir.join("freezer.state"), "FROZEN")).unwrap();
    }

    /// Uses a new handle each time, as a restarted control process does.
    fn set_deadline(&self, deadline: Option<Duration>) {
        let group = Group { deadline, pods: [("uid".into(), self.cgroup.clone())].into() };
        let mut watchdog = Watchdog::new(self.state_dir.path(), Some(env!("CARGO_BIN_EXE_container-helper").into()));
        watchdog.set(Groups::from([("volume".into(), group)])).unwrap();
    }

    fn wait_until_killed(&mut self) {
        let process = self.process.as_mut().unwrap();
        wait_until(|| process.try_wait().unwrap().is_some());
        assert_eq!(process.wait().unwrap().signal(), Some(Signal::SIGKILL as i32));
    }

    /// Returns the watchdog processes of this test's state directory.
    fn helpers(&self) -> Vec<Pid> {
        let expected = format!("mesh\0watchdog\0{}\0", self.state_dir.path().join(watchdog::DIRECTORY).display());
        let entries = fs::read_dir("/proc").unwrap().flatten();
        let ours =
            entries.filter(|entry| fs::read_to_string(entry.path().join("cmdline")).is_ok_and(|line| line == expected));
        ours.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).map(Pid::from_raw).collect()
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        freezer::thaw(std::slice::from_ref(&self.cgroup_dir));
        if let Some(process) = &mut self.process {
            let _ = process.kill().and_then(|()| process.wait());
        }

        let _ = fs::remove_dir(self.cgroup_dir.join("container"));
        let _ = fs::remove_dir(&self.cgroup_dir);
    }
}

fn wait_until(mut holds: impl FnMut() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < TIMEOUT, "timed out");
        // awaited: another process, which sends no notification
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn kills_frozen_and_late_processes_from_the_deadline_on_as_root() {
    let mut pod = Pod::new("deadline");
    pod.start();
    pod.freeze();

    let deadline = watchdog::now() + Duration::from_secs(2);
    pod.set_deadline(Some(deadline + TIMEOUT * 2));
    pod.set_deadline(Some(deadline));
    assert_eq!(pod.helpers().len(), 1);

    pod.wait_until_killed();
    assert!(watchdog::now() >= deadline);

    pod.start();
    pod.wait_until_killed();

    pod.set_deadline(None);
    wait_until(|| pod.helpers().is_empty());
}

#[test]
fn is_replaced_after_dying_and_exits_without_its_state_as_root() {
    let mut pod = Pod::new("replaced");
    pod.set_deadline(Some(Duration::ZERO));

    let first = pod.helpers()[0];
    kill(first, Signal::SIGKILL).unwrap();
    wait_until(|| kill(first, None).is_err());

    pod.start();
    pod.set_deadline(Some(Duration::ZERO));
    pod.wait_until_killed();

    fs::remove_dir_all(pod.state_dir.path()).unwrap();
    wait_until(|| pod.helpers().is_empty());
}

#[test]
fn sigterm_takes_effect_only_after_the_pods_have_stopped_as_root() {
    let mut pod = Pod::new("sigterm");
    pod.start();
    pod.set_deadline(Some(watchdog::now() + Duration::from_secs(2)));

    kill(pod.helpers()[0], Signal::SIGTERM).unwrap();
    pod.wait_until_killed();
    wait_until(|| pod.helpers().is_empty());
}
