//! Fetches the backup to restore from a repository, on this machine or in S3.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use cluster_backup::scheduled::{self, Source};
use nix::sys::memfd::{MFdFlags, memfd_create};
use pki::recovery_key;
use volume_core::settings::S3;
use volume_data::key::RecoveryKey;

/// Maximum size of a key or CA file, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Selects a backup.
#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    /// A file written by `mesh backup`, a repository directory from `mesh backup list`, or the cluster's s3-url. For S3,
    /// set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and if necessary AWS_SESSION_TOKEN, AWS_REGION, AWS_CA_BUNDLE
    /// and AWS_VIRTUAL_HOSTED_STYLE_REQUEST
    pub(crate) file: PathBuf,
    /// File with the output of `mesh backup key` [default: recovery.key in the data directory]
    #[arg(long, value_name = "FILE")]
    recovery_key_file: Option<PathBuf>,
    /// ID of the backup in the repository [default: the newest]
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Do not restore volumes from S3, because their nodes will rejoin with them
    #[arg(long)]
    no_volumes: bool,
    /// Restore a test copy, which takes no backups and writes nothing to S3
    #[arg(long)]
    pub(super) drill: bool,
}

impl SourceArgs {
    fn url(&self) -> Option<&str> {
        self.file.to_str().filter(|text| text.contains("://"))
    }

    pub(super) fn restores_volumes(&self) -> bool {
        self.url().is_some() && !self.no_volumes
    }

    /// Returns the archive in memory, because it has every Secret in plain text. Returns `None` for a plain file.
    pub(super) fn fetch(&self, data_dir: &Path) -> Result<Option<File>> {
        let source = match self.url() {
            Some(url) => Source::S3(s3(url)?),
            None if self.file.join("config").is_file() => Source::Directory(&self.file),
            None => {
                let has_flags = self.recovery_key_file.is_some() || self.backup.is_some();
                ensure!(!has_flags, "it is not a repository, whose path ends in backups/CLUSTER/cluster, or an S3 URL");
                return Ok(None);
            }
        };

        let path = self.recovery_key_file.clone().unwrap_or_else(|| data_dir.join(recovery_key::FILE));
        let key = read_text(&path).and_then(|text| Ok(text.parse::<RecoveryKey>()?));
        let key = key.with_context(|| {
            format!("cannot read the recovery key from {}; see --recovery-key-file", path.display())
        })?;

        let runtime = tokio::runtime::Runtime::new()?;
        let file = File::from(memfd_create("backup", MFdFlags::MFD_CLOEXEC)?);
        scheduled::fetch(&source, &key, self.backup.as_deref().unwrap_or_default(), &file, runtime.handle().clone())?;
        Ok(Some(file))
    }
}

fn read_text(path: &Path) -> Result<String> {
    let mut bytes = Vec::new();
    std::io::Read::read_to_end(&mut std::io::Read::take(fs::File::open(path)?, FILE_BYTES_MAX), &mut bytes)?;
    Ok(api::encoding::decode(&bytes).map_err(|why| anyhow!(why))?.into_owned())
}

fn s3(url: &str) -> Result<S3> {
    let variable =
        |name: &str| std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty());
    let required = |name: &str| variable(name).with_context(|| format!("{name} is not set"));

    let virtual_host = variable("AWS_VIRTUAL_HOSTED_STYLE_REQUEST")
        .map(|value| value.to_ascii_lowercase().parse::<bool>())
        .transpose()
        .context("AWS_VIRTUAL_HOSTED_STYLE_REQUEST")?;
    let location = S3::parse_with_style(url, virtual_host).map_err(|why| anyhow!("the URL {why}"))?;

    let ca = match variable("AWS_CA_BUNDLE") {
        Some(path) => read_text(Path::new(&path)).context("AWS_CA_BUNDLE")?,
        None => String::new(),
    };

    Ok(S3 {
        access_key_id: required("AWS_ACCESS_KEY_ID")?,
        secret_access_key: required("AWS_SECRET_ACCESS_KEY")?,
        session_token: variable("AWS_SESSION_TOKEN"),
        region: variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION")).unwrap_or(location.region),
        ca,
        ..location
    })
}
