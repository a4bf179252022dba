//! Cgroup operations for v1, hybrid and v2 hosts: OOM kill detection, usage, pod limits and cleanup. The OCI runtime
//! sets container limits.
//!
//! See <https://docs.kernel.org/admin-guide/cgroup-v2.html> and
//! <https://docs.kernel.org/admin-guide/cgroup-v1/memory.html>.

pub(crate) mod huge_pages;
mod support;

use std::borrow::Cow;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, thread};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::linux::usage::{Files, oom_kills};
use crate::{CgroupUsage, Resources};

/// Maximum depth removed under a pod's cgroup. It covers containers that create nested cgroups.
const DEPTH: usize = 8;

/// The cgroup mount point.
const ROOT: &str = "/sys/fs/cgroup";

/// The controllers that limit pods.
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];

/// The default CFS period, in microseconds.
const CPU_PERIOD: u64 = 100_000;

/// A killed process exits within this time unless it is stuck in the kernel.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between attempts to remove a cgroup.
const REMOVE_RETRY_DELAY: Duration = Duration::from_millis(5);

/// Maximum bytes read from a stats file. The largest, `memory.stat`, is a quarter of this.
const COUNTS_BYTES_MAX: usize = 8192;

/// The cgroup hierarchies of this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cgroups {
    /// Cgroup v2.
    Unified(PathBuf),
    /// Cgroup v1. This includes hybrid hosts, whose memory controller is on v1.
    PerController(PathBuf),
}

/// The hierarchy that has the hugetlb controller. On some hybrid hosts it is v2, unlike the others.
struct HugeTlb {
    root: PathBuf,
    is_v2: bool,
}

impl Cgroups {
    pub(crate) fn detect() -> Self {
        Self::at(Path::new(ROOT))
    }

    /// Detects the cgroup version that is mounted at `root`. Only cgroup v2 has `cgroup.controllers` there.
    fn at(root: &Path) -> Self {
        if root.join("cgroup.controllers").exists() {
            Self::Unified(root.to_owned())
        } else {
            Self::PerController(root.to_owned())
        }
    }

    pub(crate) fn is_unified(&self) -> bool {
        matches!(self, Self::Unified(_))
    }

    /// Returns whether the OOM killer killed a process in this cgroup.
    pub(crate) fn oom_killed(&self, cgroup: &Path) -> bool {
        oom_kills(&self.memory_events(relative(cgroup))) > 0
    }

    /// Returns the contents of the file that counts a cgroup's OOM kills.
    fn memory_events(&self, cgroup: &Path) -> String {
        read(match self {
            Self::Unified(root) => root.join(cgroup).join("memory.events"),
            Self::PerController(root) => root.join("memory").join(cgroup).join("memory.oom_control"),
        })
    }

    /// Returns a cgroup's memory usage in bytes, or `None` if it is unavailable.
    pub(crate) fn memory(&self, cgroup: &Path) -> Option<i64> {
        let cgroup = relative(cgroup);
        let file = match self {
            Self::Unified(root) => root.join(cgroup).join("memory.current"),
            Self::PerController(root) => root.join("memory").join(cgroup).join("memory.usage_in_bytes"),
        };
        fs::read_to_string(file).ok()?.trim().parse().ok()
    }

    /// Returns a cgroup's usage, or `None` if it is unavailable.
    pub(crate) fn usage(&self, cgroup: &Path) -> Option<CgroupUsage> {
        let cgroup = relative(cgroup);
        let files = match self {
            Self::Unified(root) => Files {
                cpu: read(root.join(cgroup).join("cpu.stat")),
                cpu_nanos: String::new(),
                memory: read(root.join(cgroup).join("memory.current")),
                memory_stat: read(root.join(cgroup).join("memory.stat")),
                pids: read(root.join(cgroup).join("pids.current")),
                memory_events: self.memory_events(cgroup),
            },
            Self::PerController(root) => Files {
                cpu: read(root.join("cpu").join(cgroup).join("cpu.stat")),
                cpu_nanos: read(root.join("cpuacct").join(cgroup).join("cpuacct.usage")),
                memory: read(root.join("memory").join(cgroup).join("memory.usage_in_bytes")),
                memory_stat: read(root.join("memory").join(cgroup).join("memory.stat")),
                pids: read(root.join("pids").join(cgroup).join("pids.current")),
                memory_events: self.memory_events(cgroup),
            },
        };

        files.read(self.is_unified())
    }

    /// Returns whether the cgroup supports a swap limit.
    pub(crate) fn has_swap(&self, cgroup: &Path) -> bool {
        match self {
            Self::Unified(root) => root.join(relative(cgroup)).join("memory.swap.max").exists(),
            Self::PerController(root) => root.join("memory/memory.memsw.limit_in_bytes").exists(),
        }
    }

    /// Sets a cgroup's limits, creating it if necessary.
    ///
    /// # Errors
    /// Returns the kernel's error. Controllers that the host lacks are skipped.
    pub(crate) fn set_limits(&self, cgroup: &Path, resources: &Resources) -> io::Result<()> {
        let cgroup = relative(cgroup);
        match self {
            Self::Unified(root) => set_all(&create_nested(root, cgroup, &CONTROLLERS)?, &unified(resources))?,
            Self::PerController(_) => {
                for controller in CONTROLLERS {
                    let Some(hierarchy) = self.hierarchy(controller) else { continue };
                    set_all(&create_nested(&hierarchy, cgroup, &[])?, &of_controller(controller, resources))?;
                }
            }
        }

        if let Some(limits) = &resources.huge_pages
            && let Some(HugeTlb { root, is_v2 }) = self.hugetlb()
        {
            let dir = create_nested(&root, cgroup, if is_v2 { &["hugetlb"] } else { &[] })?;
            set_all(&dir, &huge_pages::settings(limits, is_v2))?;
        }

        Ok(())
    }

    /// Returns the hierarchy that has the `hugetlb` controller, if any. On a hybrid host that can be the v2 hierarchy.
    fn hugetlb(&self) -> Option<HugeTlb> {
        if !self.is_unified()
            && let Some(root) = self.hierarchy("hugetlb")
        {
            return Some(HugeTlb { root, is_v2: false });
        }

        let root = match self {
            Self::Unified(root) => root.clone(),
            Self::PerController(root) => root.join("unified"),
        };
        let controllers = fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default();
        let has_controller = controllers.split_whitespace().any(|controller| controller == "hugetlb");
        has_controller.then_some(HugeTlb { root, is_v2: true })
    }

    /// Returns whether the OCI runtime can limit huge pages. It expects hugetlb on the same cgroup version as the other
    /// controllers.
    pub(crate) fn has_huge_pages(&self) -> bool {
        self.hugetlb().is_some_and(|hugetlb| hugetlb.is_v2 == self.is_unified())
    }

    /// Kills all processes in a cgroup and removes it with its descendants, such as those that a killed shim left
    /// behind. Blocks until the last process has exited.
    ///
    /// # Errors
    /// Fails if a process does not exit within [`EXIT_TIMEOUT`].
    pub(crate) fn remove(&self, cgroup: &Path) -> io::Result<()> {
        let cgroup = relative(cgroup);

        // The empty path is the root cgroup, which holds the whole machine's processes.
        if cgroup.as_os_str().is_empty() {
            return Ok(());
        }

        let roots = match self {
            Self::Unified(root) => vec![root.clone()],
            Self::PerController(root) => {
                let entries = fs::read_dir(root)?.filter_map(|entry| Some(entry.ok()?.path()));
                entries.filter(|path| path.is_dir()).collect()
            }
        };

        for root in roots {
            // Co-mounted controllers are symlinks to one hierarchy, so the cgroup may already be removed.
            remove_when_empty(&root.join(cgroup))?;
        }

        Ok(())
    }
}

/// Reads a stats file, or returns an empty string if it is missing. These files report no size, and one read returns
/// all that fits.
fn read(path: PathBuf) -> String {
    let mut bytes = [0; COUNTS_BYTES_MAX];
    let length = fs::File::open(path).and_then(|mut file| file.read(&mut bytes)).unwrap_or(0);
    String::from_utf8_lossy(&bytes[..length]).into_owned()
}

/// Cgroup files and the values to write to them, in order.
type Settings = Vec<(Cow<'static, str>, String)>;

fn or_max(limit: Option<i64>) -> String {
    limit.map_or_else(|| "max".to_owned(), |limit| limit.to_string())
}

/// Returns the settings for cgroup v2.
fn unified(resources: &Resources) -> Settings {
    let mut settings = vec![
        ("cpu.max".into(), format!("{} {}", or_max(resources.cpu_quota), resources.cpu_period.unwrap_or(CPU_PERIOD))),
        ("memory.max".into(), or_max(resources.memory_bytes_max)),
        ("pids.max".into(), or_max(resources.pids_max)),
    ];
    if let Some(shares) = resources.cpu_shares {
        settings.push(("cpu.weight".into(), weight(shares).to_string()));
    }

    settings
}

/// Returns the settings for one cgroup v1 controller.
fn of_controller(controller: &str, resources: &Resources) -> Settings {
    const UNLIMITED: i64 = -1;

    let mut settings = Settings::new();
    let mut set = |file: &'static str, value: String| settings.push((file.into(), value));
    match controller {
        "cpu" => {
            if let Some(shares) = resources.cpu_shares {
                set("cpu.shares", shares.to_string());
            }
            if let Some(period) = resources.cpu_period {
                set("cpu.cfs_period_us", period.to_string());
            }
            set("cpu.cfs_quota_us", resources.cpu_quota.unwrap_or(UNLIMITED).to_string());
        }
        "memory" => set("memory.limit_in_bytes", resources.memory_bytes_max.unwrap_or(UNLIMITED).to_string()),
        _ => set("pids.max", or_max(resources.pids_max)),
    }

    settings
}

/// Scales v1 shares linearly to a v2 weight, as the OCI runtime does.
fn weight(shares: u64) -> u64 {
    const SHARES_MIN: u64 = 2;
    const SHARES_MAX: u64 = 262_144;
    const WEIGHT_MIN: u64 = 1;
    const WEIGHT_MAX: u64 = 10_000;

    let above_min = shares.clamp(SHARES_MIN, SHARES_MAX) - SHARES_MIN;
    WEIGHT_MIN + above_min * (WEIGHT_MAX - WEIGHT_MIN) / (SHARES_MAX - SHARES_MIN)
}

/// Creates a cgroup and its ancestors, enabling the v2 `controllers` in each ancestor.
fn create_nested(root: &Path, cgroup: &Path, controllers: &[&str]) -> io::Result<PathBuf> {
    let mut dir = root.to_owned();
    for part in cgroup.components() {
        for controller in controllers {
            // The controller may be attached to another hierarchy.
            let _ = fs::write(dir.join("cgroup.subtree_control"), format!("+{controller}"));
        }
        dir.push(part);
        make(&dir)?;
    }

    Ok(dir)
}

/// Creates a cgroup that every user can traverse, which a container with a user namespace needs to mount its own. An
/// existing cgroup is opened too, because earlier releases created them with a umask of 077.
fn make(cgroup: &Path) -> io::Result<()> {
    match fs::create_dir(cgroup) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => fs::set_permissions(cgroup, fs::Permissions::from_mode(0o755)),
    }
}

fn set_all(cgroup: &Path, settings: &Settings) -> io::Result<()> {
    for (name, value) in settings {
        let path = cgroup.join(name.as_ref());
        match fs::write(&path, value) {
            // The controller is missing, which the host check reports, or the cgroup has disappeared.
            Err(_) if !path.exists() => {}
            Err(error) => return Err(io::Error::new(error.kind(), format!("{}: {value}: {error}", path.display()))),
            Ok(()) => {}
        }
    }

    Ok(())
}

/// Removes a cgroup, retrying while it is busy. An exiting process is no longer listed but holds its cgroup until the
/// kernel has finished with it, which can be slow on a busy host. Cgroup v1 has no notification for that.
fn remove_when_empty(cgroup: &Path) -> io::Result<()> {
    let started = Instant::now();
    loop {
        match remove_tree(cgroup, DEPTH) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy && started.elapsed() < EXIT_TIMEOUT => {
                thread::sleep(REMOVE_RETRY_DELAY);
            }
            result => return result,
        }
    }
}

/// Removes a cgroup after its descendants.
fn remove_tree(cgroup: &Path, depth: usize) -> io::Result<()> {
    if depth > 0
        && let Ok(entries) = fs::read_dir(cgroup)
    {
        for child in entries.flatten().map(|entry| entry.path()).filter(|path| path.is_dir()) {
            remove_tree(&child, depth - 1)?;
        }
    }

    kill_all(cgroup);
    match fs::remove_dir(cgroup) {
        // For a controller that it could not mount, systemd leaves a read-only directory. There, removing a missing
        // cgroup fails with EROFS instead of ENOENT.
        Err(error) if cgroup.exists() => Err(error),
        _ => Ok(()),
    }
}

pub(super) fn kill_all(cgroup: &Path) {
    let members = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    // A process outside this PID namespace is listed as 0, and signalling 0 would kill our own process group.
    for pid in members.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 1) {
        // The process may have exited already. If the kill fails otherwise, removing the cgroup reports an error.
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }
}

pub(super) fn relative(cgroup: &Path) -> &Path {
    cgroup.strip_prefix("/").unwrap_or(cgroup)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(files: &[(&str, &str)], expected: bool) {
        let root = tempfile::tempdir().expect("a directory");
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().expect("a directory")).expect("creates the directory");
            fs::write(path, text).expect("writes");
        }

        assert_eq!(Cgroups::at(root.path()).oom_killed(Path::new("/pod/c")), expected, "{files:?}");
    }

    #[test]
    fn removes_cgroup_with_descendants() {
        let root = tempfile::tempdir().expect("a directory");
        for hierarchy in ["memory", "cpu"] {
            fs::create_dir_all(root.path().join(hierarchy).join("pod/c/inner")).expect("creates the directory");
        }

        let cgroups = Cgroups::at(root.path());
        cgroups.remove(Path::new("/pod")).expect("removed");
        cgroups.remove(Path::new("/pod")).expect("removal is idempotent");
        assert!(!root.path().join("memory/pod").exists() && !root.path().join("cpu/pod").exists());
    }

    #[test]
    fn removes_cgroup_after_last_process_exits_as_root() {
        let cgroups = Cgroups::detect();
        let cgroup = PathBuf::from(format!("/mesh-test-{}-left", std::process::id()));

        let cgroup_dirs: Vec<PathBuf> = match &cgroups {
            Cgroups::Unified(root) => vec![root.clone()],
            Cgroups::PerController(root) => CONTROLLERS.iter().map(|controller| root.join(controller)).collect(),
        };
        let cgroup_dirs: Vec<PathBuf> =
            cgroup_dirs.into_iter().map(|cgroup_dir| cgroup_dir.join(relative(&cgroup))).collect();
        cgroups.set_limits(&cgroup, &Resources::default()).expect("this test needs a writable cgroup file system");

        let mut process = std::process::Command::new("sleep").arg("60").spawn().expect("the process starts");
        for cgroup_dir in &cgroup_dirs {
            fs::write(cgroup_dir.join("cgroup.procs"), process.id().to_string()).expect("the process is moved");
        }
        let waiter = thread::spawn(move || process.wait());

        cgroups.remove(&cgroup).expect("removed");
        assert!(cgroup_dirs.iter().all(|cgroup_dir| !cgroup_dir.exists()));
        assert!(!waiter.join().expect("no panic").expect("the process exited").success());
    }

    #[test]
    fn writes_limits_for_each_cgroup_version() {
        let root = tempfile::tempdir().expect("a directory");
        let resources = Resources {
            cpu_shares: Some(1024),
            cpu_quota: Some(50_000),
            cpu_period: Some(100_000),
            memory_bytes_max: Some(1 << 20),
            ..Resources::default()
        };

        let read = |file: &str| fs::read_to_string(root.path().join(file)).unwrap_or_default();
        for controller in CONTROLLERS {
            fs::create_dir(root.path().join(controller)).expect("creates the directory");
            fs::write(root.path().join(controller).join("tasks"), "").expect("writes");
        }

        Cgroups::at(root.path()).set_limits(Path::new("/pods/a"), &resources).expect("bound");
        assert_eq!(
            (read("cpu/pods/a/cpu.shares"), read("cpu/pods/a/cpu.cfs_quota_us")),
            ("1024".into(), "50000".into())
        );
        assert_eq!(
            (read("memory/pods/a/memory.limit_in_bytes"), read("pids/pods/a/pids.max")),
            ("1048576".into(), "max".into())
        );

        fs::write(root.path().join("cgroup.controllers"), "cpu memory pids").expect("writes");
        let unlimited_memory = Resources { memory_bytes_max: None, ..resources.clone() };
        Cgroups::at(root.path()).set_limits(Path::new("/pods/b"), &unlimited_memory).expect("bound");
        assert_eq!((read("pods/b/cpu.weight"), read("pods/b/cpu.max")), ("39".into(), "50000 100000".into()));
        assert_eq!(read("pods/b/memory.max"), "max");
    }

    #[test]
    fn private_parent_cgroups_are_opened() {
        let root = tempfile::tempdir().expect("a directory");
        let parent = root.path().join("pods");
        fs::write(root.path().join("cgroup.controllers"), "cpu").expect("writes");
        fs::create_dir(&parent).expect("creates the directory");
        fs::set_permissions(&parent, fs::Permissions::from_mode(0o700)).expect("sets the mode");

        Cgroups::at(root.path()).set_limits(Path::new("/pods/a"), &Resources::default()).expect("bound");
        assert_eq!(fs::metadata(parent).expect("exists").permissions().mode() & 0o777, 0o755);
    }

    #[test]
    fn huge_page_limits_use_the_hugetlb_hierarchy() {
        let check = |files: &[(&str, &str)], dir: &str, has_huge_pages: bool| {
            let root = tempfile::tempdir().expect("a directory");
            for (name, text) in files {
                let path = root.path().join(name);
                fs::create_dir_all(path.parent().expect("a directory")).expect("creates the directory");
                fs::write(path, text).expect("writes");
            }

            let cgroups = Cgroups::at(root.path());
            let limits = Resources { huge_pages: Some(Default::default()), ..Resources::default() };
            cgroups.set_limits(Path::new("/pod"), &limits).expect("bound");
            assert!(dir.is_empty() || root.path().join(dir).join("pod").exists(), "{files:?}");
            assert_eq!(cgroups.has_huge_pages(), has_huge_pages, "{files:?}");
        };

        check(&[("cgroup.controllers", "cpu hugetlb\n")], ".", true);
        check(&[("cgroup.controllers", "cpu\n")], ".", false);
        check(&[("hugetlb/tasks", "")], "hugetlb", true);
        check(&[("unified/cgroup.controllers", "hugetlb\n")], "unified", false);
        check(&[], "", false);
    }

    #[test]
    fn detects_oom_kills_in_both_versions() {
        check(&[("cgroup.controllers", ""), ("pod/c/memory.events", "oom 3\noom_kill 1\n")], true);
        check(&[("cgroup.controllers", ""), ("pod/c/memory.events", "oom 3\noom_kill 0\n")], false);
        check(&[("memory/pod/c/memory.oom_control", "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n")], true);
        check(&[("memory/pod/c/memory.oom_control", "oom_kill_disable 0\nunder_oom 1\noom_kill 0\n")], false);
        check(&[], false);
    }
}
