//! Tests that a container can print 60 MiB while `mesh` is down, without blocking or losing a line. The test is bounded
//! by bytes, not by time.
//! Spec: <https://kubernetes.io/docs/concepts/cluster-administration/logging/#log-rotation>.
//!
//! Rotation retains as much as five files of 10 MiB hold. The test opens each file once it is rotated, so that it can
//! still check the file after deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cluster::{Kubectl, Sandbox, eventually, row, step};

const CHATTY: &str = include_str!("chatty/chatty.yaml");

const NODE: &str = "node-1";

/// The lines per chapter, as in the manifest: 20 MiB of 1 KiB lines. Two chapters fit in the retained files, so no file
/// is deleted before the test opens it.
const LINES: usize = 20_480;

/// The number of chapters printed while `mesh` is down.
const CHAPTERS: usize = 3;

/// The maximum number of retained files, including the current one, and their total size. A flood produces fewer,
/// larger files.
const FILES: usize = 5;
const BYTES: u64 = 50 << 20;

/// How long a chapter may take on a busy machine. It takes a second on an idle one.
const LIMIT: Duration = Duration::from_secs(90);

#[test]
fn logging_continues_while_mesh_is_down() {
    let sandbox = Sandbox::start("chatty", 1).unwrap();
    let chatty = Chatty::new(&sandbox);

    let mut before = None;
    step("the pod runs", || {
        before = Some(chatty.run()?);
        Ok(())
    });
    step("mesh is killed", || sandbox.dev(&format!("kill {NODE} --only mesh")).map(drop));
    let mut rotated_files = Files::default();
    step("the container prints 60 MiB, and its logger writes and rotates all of it", || {
        (0..CHAPTERS).try_for_each(|chapter| {
            chatty.print(chapter)?;
            rotated_files.hold(&chatty.log()?)
        })?;
        chatty.without_mesh()
    });
    step("no line is missing from the log files", || rotated_files.all(&chatty.log()?));
    step("mesh starts and adopts the same container and logger", || {
        sandbox.dev(&format!("start {NODE}"))?;
        eventually("the pod is unchanged", LIMIT, || {
            let before = before.as_ref().context("the pod ran")?;
            let now = chatty.identity()?;
            ensure!(now == *before, "the container changed from {before:?} to {now:?}");
            Ok(())
        })
    });
    // A restarted process would begin with the first chapter again.
    step("the same process keeps printing", || chatty.print(CHAPTERS));
    step("kubectl logs shows all retained lines without a gap", || chatty.shown());
}

/// The pod, and the directory through which it and the test signal each other.
struct Chatty<'a> {
    sandbox: &'a Sandbox,
    kubectl: Kubectl,
    signals: PathBuf,
}

/// The state that must not change.
#[derive(Debug, PartialEq, Eq)]
struct Identity {
    /// The container's ID, start time, readiness and restart count.
    container: String,
    /// The PID of its logger.
    logger: BTreeSet<u32>,
}

impl<'a> Chatty<'a> {
    fn new(sandbox: &'a Sandbox) -> Self {
        Self { sandbox, kubectl: sandbox.newest(NODE), signals: sandbox.root().join("signals") }
    }

    fn run(&self) -> Result<Identity> {
        fs::create_dir(&self.signals)?;
        let manifest = CHATTY.replace("SIGNALS", &self.signals.to_string_lossy());
        eventually("the default ServiceAccount exists", LIMIT, || {
            self.kubectl.prints("apply -f -", &manifest, &["pod/chatty"])
        })?;
        row("wait --for=condition=Ready pod/chatty --timeout=90s", &["condition met"]).run(&self.kubectl, "")?;
        self.identity()
    }

    fn identity(&self) -> Result<Identity> {
        let path = "get pod chatty -o 'jsonpath={range .status.containerStatuses[0]}{.containerID} \
                    {.state.running.startedAt} {.ready} {.restartCount}{end}'";
        let container = self.kubectl.prints(path, "", &["containerd://", "true 0"])?;
        let log = self.log()?.canonicalize()?;
        let mut logger = processes(&["logger"])?;
        logger.retain(|pid| {
            let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
            files.any(|file| fs::read_link(file.path()).is_ok_and(|path| path == log))
        });
        ensure!(logger.len() == 1, "expected one logger: {logger:?}");
        Ok(Identity { container, logger })
    }

    /// Returns the path of the current log file.
    fn log(&self) -> Result<PathBuf> {
        let pods = self.sandbox.node_dir(NODE).join("data/logs/pods");
        for entry in fs::read_dir(&pods)?.flatten() {
            if entry.file_name().to_string_lossy().starts_with("default_chatty_") {
                return Ok(entry.path().join("chatty/0.log"));
            }
        }
        bail!("no log for the pod in {}", pods.display())
    }

    /// Makes the container print a chapter, and waits until it is done.
    fn print(&self, chapter: usize) -> Result<()> {
        File::create(self.signals.join(format!("print-{chapter}")))?;
        let printed = self.signals.join(format!("printed-{chapter}"));
        eventually("the container has printed and is not blocked", LIMIT, || {
            ensure!(printed.exists(), "chapter {chapter} is not printed yet");
            Ok(())
        })
    }

    fn without_mesh(&self) -> Result<()> {
        let data_dir = self.sandbox.node_dir(NODE).join("data");
        let mesh = processes(&["up", "--data-dir", &data_dir.to_string_lossy()])?;
        ensure!(mesh.is_empty(), "mesh is running: {mesh:?}");
        Ok(())
    }

    fn shown(&self) -> Result<()> {
        let last = (CHAPTERS + 1) * LINES - 1;
        let text = eventually("the last line is shown", LIMIT, || {
            self.kubectl.prints("logs chatty --tail=1", "", &[&format!("{last:08} x")])?;
            self.kubectl.prints("logs chatty", "", &[])
        })?;
        let numbers = text.lines().map(number).collect::<Result<Vec<_>>>()?;
        contiguous(&numbers, last)?;
        // More than one chapter is retained, even if the newest file has just been started.
        ensure!(numbers.len() > LINES, "{} lines are shown", numbers.len());
        Ok(())
    }
}

/// The rotated files by number. They are held open so that deleted ones can still be read.
#[derive(Default)]
struct Files(BTreeMap<u64, File>);

impl Files {
    fn hold(&mut self, log: &Path) -> Result<()> {
        for (number, path) in rotated(log)? {
            self.0.entry(number).or_insert(File::open(path)?);
        }
        Ok(())
    }

    /// Checks that every line appears once and in order, across all files ever written.
    fn all(&self, log: &Path) -> Result<()> {
        let last = CHAPTERS * LINES - 1;
        eventually("the logger has written the last line", LIMIT, || {
            ensure!(fs::read_to_string(log)?.contains(&format!(" F {last:08} x")), "the last line is missing");
            Ok(())
        })?;
        let there = rotated(log)?;
        let held = self.0.keys().copied().collect::<Vec<_>>();
        ensure!(held.iter().copied().eq(1..=held.len() as u64), "a file was missed: {held:?}");
        ensure!(there.len() < FILES && held.len() > there.len(), "{there:?} are retained, out of {held:?}");
        let sizes = there.values().map(PathBuf::as_path).chain([log]).map(|path| Ok(fs::metadata(path)?.len()));
        let bytes = sizes.sum::<Result<u64>>()?;
        ensure!(bytes <= BYTES, "{bytes} bytes are retained");
        let mut numbers = Vec::new();
        for file in self.0.values() {
            numbers.extend(entries(file)?);
        }
        numbers.extend(entries(&File::open(log)?)?);
        ensure!(numbers.first() == Some(&0), "the first line is {:?}", numbers.first());
        contiguous(&numbers, last)
    }
}

/// Returns the rotated files by number.
fn rotated(log: &Path) -> Result<BTreeMap<u64, PathBuf>> {
    let prefix = format!("{}.", log.file_name().context("the log has a file name")?.to_string_lossy());
    let entries = fs::read_dir(log.parent().context("the log has a parent directory")?)?.flatten();
    let number = |name: &str| name.strip_prefix(&prefix)?.parse().ok();
    Ok(entries.filter_map(|entry| Some((number(&entry.file_name().to_string_lossy())?, entry.path()))).collect())
}

/// Returns the line numbers in a file whose entries are `TIME stdout F LINE`.
fn entries(file: &File) -> Result<Vec<usize>> {
    let line = |entry: std::io::Result<String>| {
        let entry = entry?;
        let (_, line) = entry.split_once(" stdout F ").with_context(|| format!("{entry:?} is not a complete line"))?;
        number(line)
    };
    BufReader::new(file).lines().map(line).collect()
}

/// Parses the number of a complete line.
fn number(line: &str) -> Result<usize> {
    ensure!(line.len() == 1023, "a line of {} bytes: {line:.40}", line.len());
    line[..8].parse().with_context(|| format!("{line:.40}"))
}

fn contiguous(numbers: &[usize], last: usize) -> Result<()> {
    let gap = numbers.windows(2).find(|pair| pair[1] != pair[0] + 1);
    ensure!(gap.is_none(), "gap at {:?} in {} lines", gap, numbers.len());
    ensure!(numbers.last() == Some(&last), "the last line is {:?}, not {last}", numbers.last());
    Ok(())
}

/// Returns the PIDs of the processes whose command line contains all these parts.
fn processes(parts: &[&str]) -> Result<BTreeSet<u32>> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir("/proc")?.flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        // The process may have exited.
        let line = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let line = String::from_utf8_lossy(&line);
        if parts.iter().all(|part| line.contains(part)) {
            found.insert(pid);
        }
    }
    Ok(found)
}
