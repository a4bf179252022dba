//! `mesh backup`: writes the running cluster's state to a file. See `cluster_backup::backup` for the format.

pub(crate) mod key;

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use admin_protocol::Request;
use admin_protocol::responses::BackupInfo;
use anyhow::{Context, Result, bail, ensure};
use host_fs::atomic::AtomicFile;
use indicatif::{HumanBytes, ProgressBar};
use net_cluster::Channel;
use tokio::time::timeout;

use super::image::spinner;
use crate::admin::target::Target;
use crate::cli::target::TargetArgs;

/// The file name suffix of an incomplete backup.
const UNFINISHED: &str = "part";

/// How long one frame may take to arrive. A remote node can vanish without closing the connection.
const FRAME_TIMEOUT: Duration = Duration::from_secs(600);

/// Takes a backup.
pub(crate) async fn run(output: Option<PathBuf>, force: bool, at: &TargetArgs) -> Result<()> {
    let to_stdout = output.as_deref() == Some(Path::new("-"));
    ensure!(
        !to_stdout || !io::stdout().is_terminal(),
        "a backup is binary and cannot be written to a terminal: redirect it to a file or a pipe"
    );
    // Fail before the node does the work. `write` checks again when it renames the file.
    if let Some(path) = output.as_deref().filter(|_| !to_stdout && !force) {
        ensure!(!path.exists(), "{} exists: choose another name, or overwrite it with --force", path.display());
    }

    let (info, mut channel) = Target::select(at).await?.stream::<BackupInfo>(&Request::Backup).await?;
    if to_stdout {
        cli_common::text::protect_output();
        let length = copy(&mut channel, &mut io::stdout().lock()).await?;
        print_summary(&info, "standard output", length);
        return Ok(());
    }

    let path = output.unwrap_or_else(|| format!("mesh-{}-{}.backup", info.cluster, info.revision).into());
    let length = write(&mut channel, &path, force).await.with_context(|| path.display().to_string())?;
    print_summary(&info, &path.display().to_string(), length);
    Ok(())
}

/// Writes to a temporary file next to `path`, syncs it, and renames it into place.
async fn write(channel: &mut Channel, path: &Path, force: bool) -> Result<u64> {
    let mut file = AtomicFile::create_via(path, path.with_added_extension(UNFINISHED), 0o600)?;
    let length = copy(channel, &mut file).await?;

    if force {
        file.commit()?;
    } else {
        file.commit_new()?;
    }
    Ok(length)
}

/// Copies frames until the final empty one. Returns the number of bytes.
async fn copy(channel: &mut Channel, to: &mut impl Write) -> Result<u64> {
    let progress: ProgressBar = spinner("writing the backup".into());
    let mut length = 0;

    loop {
        let frame =
            timeout(FRAME_TIMEOUT, channel.receive()).await.context("the node stopped sending the backup")??;
        let frame = frame.context("the node closed the connection before the backup was complete")?;
        if frame.is_empty() {
            break;
        }

        to.write_all(&frame)?;
        length += frame.len() as u64;
        progress.set_message(format!("writing the backup, {}", HumanBytes(length)));
    }

    to.flush()?;
    progress.finish_and_clear();

    if length == 0 {
        bail!("the node sent an empty backup");
    }
    Ok(length)
}

/// Prints a summary to standard error, because standard output may carry the backup.
fn print_summary(info: &BackupInfo, path: &str, length: u64) {
    eprintln!(
        "wrote a backup of cluster {} at revision {} to {path} ({})\nIt contains every Secret and the \
         cluster's CA keys unencrypted. Protect it like a root password.",
        info.cluster,
        info.revision,
        HumanBytes(length)
    );
}
