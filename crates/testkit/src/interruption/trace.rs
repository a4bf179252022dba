//! The options and the output of strace.

use std::collections::HashMap;
use std::fmt;

/// The system calls that can change a file system. The question mark allows for an architecture that lacks one.
const CALLS: &str = "?rename,?renameat,renameat2,?link,linkat,?symlink,symlinkat,?unlink,unlinkat,?mkdir,mkdirat,?rmdir,\
                     ?open,openat,write,writev,pwrite64,copy_file_range,fallocate,ftruncate,fsetxattr,fsync,fdatasync,\
                     syncfs";

/// The prefix of the paths through which `host_fs` deletes the files of an open directory.
const DESCRIPTORS: &str = "/proc/self/fd/";

/// How many writes to one file are steps. The first one leaves the file empty, and the second one incomplete.
const WRITES_PER_FILE: usize = 2;

/// One system call of a command.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Step {
    call: String,
    path: String,
    /// Its position among a thread's calls of this kind that name the path, from 1. That is how strace counts.
    ordinal: usize,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} number {} of {}", self.call, self.ordinal, self.path)
    }
}

/// What happens instead of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Kill,
    FullDisk,
}

impl Fault {
    /// Returns whether a trace shows that the fault was injected.
    pub(super) fn is_in(self, trace: &str) -> bool {
        trace.contains(match self {
            Self::Kill => "killed by SIGKILL",
            Self::FullDisk => "(INJECTED)",
        })
    }
}

/// Returns the options that trace all steps, with the paths of descriptors and without the data.
pub(super) fn observe() -> Vec<String> {
    ["-f", "-y", "-s0", &format!("--trace={CALLS}")].map(str::to_owned).into()
}

/// Returns the options that inject a fault at one step.
pub(super) fn inject(step: &Step, fault: Fault) -> Vec<String> {
    let Step { call, path, ordinal } = step;
    let effect = match fault {
        Fault::Kill => "signal=KILL",
        Fault::FullDisk => "error=ENOSPC",
    };

    vec![
        "-f".to_owned(),
        format!("--trace={call}"),
        format!("--trace-path={path}"),
        format!("--inject={call}:{effect}:when={ordinal}"),
    ]
}

/// Returns the steps in a trace that change something below `root`, in order.
pub(super) fn steps(trace: &str, root: &str) -> Vec<Step> {
    let mut counts = HashMap::new();
    let mut steps = Vec::new();

    for line in trace.lines() {
        // A line is `THREAD CALL(ARGUMENTS) = RESULT`. The second half of a call that was split has no arguments.
        let Some((thread, rest)) = line.split_once(' ') else { continue };
        let Some((call, rest)) = rest.trim_start().split_once('(') else { continue };
        let (arguments, result) = rest.rsplit_once(" = ").unwrap_or((rest, ""));

        let is_watched = |text: &&str| text.starts_with(root) || text.starts_with(DESCRIPTORS);
        let mut paths: Vec<&str> = arguments.split(['"', '<', '>']).filter(is_watched).collect();
        paths.dedup();
        if call == "rename" {
            // strace matches only the source of this call, but both paths of `renameat`.
            paths.truncate(1);
        }

        for path in &paths {
            *counts.entry((thread, call, *path)).or_insert(0) += 1;
        }

        let Some(path) = paths.first() else { continue };
        let step = Step { call: call.to_owned(), path: (*path).to_owned(), ordinal: counts[&(thread, call, *path)] };

        let is_read = call.starts_with("open") && !arguments.contains("O_CREAT");
        let is_later_write = call.contains("write") && step.ordinal > WRITES_PER_FILE;
        if !is_read && !is_later_write && !result.starts_with("-1") && !steps.contains(&step) {
            steps.push(step);
        }
    }

    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_calls_that_change_files_below_the_root() {
        let trace = r#"
7  openat(AT_FDCWD</home>, "/r/a", O_RDONLY) = -1 ENOENT (No such file or directory)
7  unlink("/r/a") = -1 ENOENT (No such file or directory)
7  openat(AT_FDCWD</home>, "/r/a", O_WRONLY|O_CREAT, 0600) = 3</r/a>
7  write(2</dev/null>, ""..., 5) = 5
7  write(3</r/a>, ""..., 5) = 5
7  write(3</r/a>, ""..., 5) = 5
7  write(3</r/a>, ""..., 5) = 5
8  fsync(3</r/a> <unfinished ...>
7  rename("/r/a", "/r/b") = 0
8  <... fsync resumed>) = 0
7  rename("/r/b", "/r/c") = 0
7  unlink("/proc/self/fd/3/c") = 0
7  +++ exited with 0 +++
"#;

        let found: Vec<String> = steps(trace, "/r").iter().map(Step::to_string).collect();
        let expected = [
            "openat number 2 of /r/a",
            "write number 1 of /r/a",
            "write number 2 of /r/a",
            "fsync number 1 of /r/a",
            "rename number 1 of /r/a",
            "rename number 1 of /r/b",
            "unlink number 1 of /proc/self/fd/3/c",
        ];
        assert_eq!(found, expected);
    }
}
