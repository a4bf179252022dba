//! `mesh backup`: writes the running cluster's state to a file. See the `cluster-backup` crate for the format.

pub mod key;

use std::fs;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use admin_protocol::Request;
use admin_protocol::responses::BackupInfo;
use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Subcommand};
use futures::TryStreamExt;
use indicatif::{HumanBytes, ProgressBar};
use tempfile::PersistError;
use tokio::time::timeout;

use super::image::spinner;
use super::volume;
use crate::args::{ClusterArgs, TargetArgs};
use crate::target::{Frames, Target};

/// The file name suffix of an incomplete backup.
const UNFINISHED: &str = "part";

/// How long one frame may take to arrive. A remote node can vanish without closing the connection.
const FRAME_TIMEOUT: Duration = Duration::from_secs(600);

/// The flags of `mesh backup` without a subcommand.
#[derive(Debug, Args)]
pub struct SaveArgs {
    /// File to write, with mode 0600, or `-` for standard output [default: mesh-CLUSTER-REVISION.backup]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Overwrite the file if it exists
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    at: TargetArgs,
}

/// The subcommands for scheduled backups.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// After a restore or recovery, let the earlier backups expire. The cluster that took them must be gone
    Adopt(ClusterArgs),
    /// List the scheduled backups of the cluster's state
    List(ClusterArgs),
    /// Take a scheduled backup now, and wait for it
    Now(ClusterArgs),
    /// Print, replace or import the recovery key, which decrypts scheduled backups. Keep it outside the cluster
    Key(key::KeyArgs),
}

/// Runs a subcommand.
pub async fn run(command: BackupCommand) -> Result<()> {
    match command {
        BackupCommand::Adopt(args) => volume::adopt_backups(&args).await,
        BackupCommand::List(args) => volume::list_state_backups(&args).await,
        BackupCommand::Now(args) => volume::back_up_state(&args).await,
        BackupCommand::Key(args) => key::run(&args).await,
    }
}

/// Takes a backup.
pub async fn save(SaveArgs { output, force, at }: SaveArgs) -> Result<()> {
    let to_stdout = output.as_deref() == Some(Path::new("-"));
    ensure!(
        !to_stdout || !io::stdout().is_terminal(),
        "a backup is binary and cannot be written to a terminal: redirect it to a file or a pipe"
    );
    // Fail before the node does the work. `write` checks again when it renames the file.
    if let Some(path) = output.as_deref().filter(|_| !to_stdout) {
        ensure!(!path.is_dir(), "{} is a directory: name a file in it", path.display());
        ensure!(
            force || !path.exists(),
            "{} exists: choose another name, or overwrite it with --force",
            path.display()
        );
    }

    let (info, mut frames) = Target::select(&at).await?.stream::<BackupInfo>(&Request::Backup).await?;
    if to_stdout {
        cli_common::text::protect_output();
        let length = copy(&mut frames, &mut io::stdout().lock()).await?;
        print_summary(&info, "standard output", length);
        return Ok(());
    }

    let path = output.unwrap_or_else(|| format!("mesh-{}-{}.backup", info.cluster, info.revision).into());
    let length = write(&mut frames, &path, force).await.with_context(|| path.display().to_string())?;
    print_summary(&info, &path.display().to_string(), length);
    Ok(())
}

/// Writes to a temporary file next to `path`, syncs it, and renames it into place.
async fn write(frames: &mut Frames, path: &Path, force: bool) -> Result<u64> {
    let path = std::path::absolute(path)?;
    let directory = path.parent().context("this is not the name of a file")?;
    let unfinished = path.with_added_extension(UNFINISHED);

    // A stale file is not reused, because it could have a wider mode or be a link to another file. If it cannot be
    // removed, creating the new one fails.
    let _ = fs::remove_file(&unfinished);

    // On Unix, the file has mode 0600. It is removed if the backup fails.
    let name = unfinished.file_name().unwrap_or_default();
    let mut file = tempfile::Builder::new().prefix(name).rand_bytes(0).tempfile_in(directory)?;
    let length = copy(frames, &mut file).await?;
    file.as_file().sync_all()?;

    if force {
        file.persist(&path)?;
    } else if let Err(PersistError { error, file }) = file.persist_noclobber(&path) {
        // Some file systems have neither an exclusive rename nor hard links. Only a check is left there.
        ensure!(!path.try_exists()?, error);
        file.persist(&path)?;
    }

    // Windows cannot open a directory as a file.
    if cfg!(unix) {
        fs::File::open(directory)?.sync_all()?;
    }
    Ok(length)
}

/// Copies frames until the final empty one. Returns the number of bytes.
async fn copy(frames: &mut Frames, to: &mut impl Write) -> Result<u64> {
    let progress: ProgressBar = spinner("writing the backup".into());
    let mut length = 0;

    loop {
        let frame =
            timeout(FRAME_TIMEOUT, frames.try_next()).await.context("the node stopped sending the backup")??;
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
