//! `mesh backup`: writes the running cluster's state to a file. See `actors::backup` for the format and for why it
//! needs a voter.

use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use indicatif::{HumanBytes, ProgressBar};
use net_cluster::Channel;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use serde::{Deserialize, Serialize};

use super::image::spinner;
use crate::admin::{Request, client};
use crate::cli::At;

/// The file name suffix of an incomplete backup.
const UNFINISHED: &str = "part";

/// Describes a backup. The node sends it before the archive.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Taken {
    /// The cluster ID.
    pub(crate) cluster: String,
    /// The revision of the backup.
    pub(crate) revision: u64,
}

/// Takes a backup through the local node, which must be a voter.
pub(crate) async fn run(output: Option<PathBuf>, force: bool, at: &At) -> Result<()> {
    let to_stdout = output.as_deref() == Some(Path::new("-"));
    ensure!(!to_stdout || !io::stdout().is_terminal(), "a backup is binary and cannot be written to a terminal: redirect it to a file or a pipe");
    if let Some(path) = output.as_deref().filter(|_| !to_stdout && !force) {
        ensure!(!path.exists(), "{} exists: choose another name, or overwrite it with --force", path.display());
    }
    let (taken, mut channel) = client::stream::<Taken>(&at.data_dir, &Request::Backup).await?;
    if to_stdout {
        let length = copy(&mut channel, &mut io::stdout().lock()).await?;
        told(&taken, "standard output", length);
        return Ok(());
    }
    let path = output.unwrap_or_else(|| format!("mesh-{}-{}.backup", taken.cluster, taken.revision).into());
    let length = write(&mut channel, &path, force).await.with_context(|| path.display().to_string())?;
    told(&taken, &path.display().to_string(), length);
    Ok(())
}

/// Writes to a temporary file next to `path`, syncs it, and renames it into place.
async fn write(channel: &mut Channel, path: &Path, force: bool) -> Result<u64> {
    let beside = PathBuf::from(format!("{}.{UNFINISHED}", path.display()));
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&beside)?;
    let flags = if force { RenameFlags::empty() } else { RenameFlags::RENAME_NOREPLACE };
    let whole = async {
        let length = copy(channel, &mut file).await?;
        file.sync_all()?;
        renameat2(AT_FDCWD, &beside, AT_FDCWD, path, flags)?;
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        File::open(folder)?.sync_all()?;
        Ok(length)
    };
    whole.await.inspect_err(|_: &anyhow::Error| drop(std::fs::remove_file(&beside)))
}

/// Copies frames until the final empty one. Returns the number of bytes.
async fn copy(channel: &mut Channel, to: &mut impl Write) -> Result<u64> {
    let shown: ProgressBar = spinner("writing the backup".into());
    let mut length = 0;
    loop {
        match channel.receive().await?.context("the node closed the connection before the backup was complete")? {
            piece if piece.is_empty() => break,
            piece => {
                to.write_all(&piece)?;
                length += piece.len() as u64;
                shown.set_message(format!("writing the backup, {}", HumanBytes(length)));
            }
        }
    }
    to.flush()?;
    shown.finish_and_clear();
    if length == 0 {
        bail!("the node sent an empty backup");
    }
    Ok(length)
}

/// Prints a summary to standard error, because standard output may carry the backup.
fn told(taken: &Taken, path: &str, length: u64) {
    eprintln!(
        "wrote a backup of cluster {} at revision {} to {path} ({})\nIt contains every Secret and the \
         cluster's CA keys unencrypted. Protect it like a root password.",
        taken.cluster,
        taken.revision,
        HumanBytes(length)
    );
}
