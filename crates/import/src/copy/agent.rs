//! The process that reads or writes a volume inside a temporary pod.
//!
//! It talks to its peer in the other cluster on standard input and output. It prints its result as JSON on standard
//! error, or a message if it fails.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use api_json::{Value, json};
use serde::{Deserialize, Serialize};
use volume_data::job::Job;
use volume_data::transfer::{self, Pass};
use volume_data::verify::{self, Tree};

/// It includes the release, so that an image with another one rejects it.
pub(super) const SUBCOMMAND: &str = concat!("import-agent-", env!("CARGO_PKG_VERSION"));

/// An NFS client caches sizes and times for up to a minute (`acregmax`), and so hides the writes of other nodes.
const NFS_CACHE_LIFETIME: Duration = Duration::from_secs(61);

#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) task: Task,
    pub(super) volume: PathBuf,
    /// A directory for this volume's manifest and checksums.
    pub(super) work: PathBuf,
    /// The bytes that must stay free on the node's own disk, or its pods are evicted.
    pub(super) eviction_threshold: u64,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Task {
    /// Returns the bytes that the volume occupies.
    Measure,
    /// Returns the bytes that may be written to the volume's disk.
    FreeSpace,
    /// Sends the changes to [`Task::Receive`].
    Send {
        is_last: bool,
    },
    Receive,
    /// Returns a path that differs from the volume that [`Task::Describe`] reads, if there is one.
    Compare,
    Describe,
}

/// Runs the agent if the command line names it, and otherwise returns `None`.
pub fn agent_main() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next()? != SUBCOMMAND {
        return None;
    }

    let request = serde_json::from_slice(arguments.next()?.as_encoded_bytes());
    match request.map_err(io::Error::from).and_then(|request| run(&request)) {
        Ok(result) => {
            eprintln!("{result}");
            Some(ExitCode::SUCCESS)
        }
        Err(error) => {
            eprintln!("{error}");
            Some(ExitCode::FAILURE)
        }
    }
}

/// Performs one task on the volume, and returns the result to print.
fn run(request: &Request) -> io::Result<Value> {
    let Request { task, volume, work, eviction_threshold } = request;
    if let Some(mount) = mount_below(&String::from_utf8_lossy(&fs::read("/proc/self/mounts")?), volume) {
        let message = format!("{mount:?} in the volume is a mount point, whose files would be left out: unmount it");
        return Err(io::Error::other(message));
    }

    // The work directory is an `emptyDir`, so it is on the node's own disk. The volume may be on another.
    fs::create_dir_all(work)?;
    volume_data::set_eviction_threshold(work, *eviction_threshold)?;

    let manifest = work.join("manifest");
    let tree = Tree { root: volume, work };
    let job = Job::default();

    // `Stdout` would search the data for line breaks.
    let mut output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let mut input = io::stdin().lock();

    match *task {
        Task::Measure => Ok(json!(volume_data::disk_usage(volume, &job)?)),
        Task::FreeSpace => Ok(json!(volume_data::available_bytes(File::open(volume)?)?)),
        Task::Send { is_last } => {
            if is_last && rustix::fs::statfs(volume)?.f_type == rustix::fs::NFS_SUPER_MAGIC {
                std::thread::sleep(NFS_CACHE_LIFETIME);
            }

            transfer::send(Pass { root: volume, manifest: &manifest, is_last }, input, output, &job)?;
            Ok(Value::Null)
        }
        Task::Receive => transfer::receive(Ok(volume.clone()), input, output, || Ok(())).map(|()| Value::Null),
        Task::Compare => {
            let difference = verify::compare(tree, input, &manifest)?;
            // This byte lets the peer exit. See `Task::Describe`.
            output.write_all(&[0])?;
            Ok(json!(difference.map(|path| path.display().to_string())))
        }
        Task::Describe => {
            verify::describe(tree, output)?;

            // A runtime may discard the unread output of a process that has exited, so wait for the peer's last byte.
            input.read_exact(&mut [0])?;
            Ok(Value::Null)
        }
    }
}

/// Returns a mount point inside a directory, given the content of `/proc/self/mounts`.
fn mount_below<'a>(mounts: &'a str, directory: &Path) -> Option<&'a Path> {
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    points.filter_map(|point| Path::new(point).strip_prefix(directory).ok()).find(|rest| !rest.as_os_str().is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_only_mounts_inside_the_volume() {
        let mounts = "sda /volumes/1 ext4 ro 0 0\nsda /volumes/10 ext4 ro 0 0\nsdb /volumes/10/media xfs rw 0 0\n";
        assert_eq!(mount_below(mounts, Path::new("/volumes/1")), None);
        assert_eq!(mount_below(mounts, Path::new("/volumes/10")), Some(Path::new("media")));
    }
}
