//! Provides Traefik, which Debian lacks: the machine's own, conda-forge's package, or the project's release.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::download;
use super::packages::{self, RequiredTool};
use crate::system;

/// The version that the ingress follows. Even patch releases have changed how paths are matched.
const VERSION: &str = "3.7.1";

const RELEASES: &str = "https://github.com/traefik/traefik/releases/download";

/// Returns the directory to prepend to `PATH` if the machine lacks this version. It is created under `tools`.
///
/// # Errors
/// Fails with instructions if Traefik cannot be obtained.
pub fn dir(tools: &Path) -> Result<Option<PathBuf>> {
    if has_version(Path::new("traefik")) {
        return Ok(None);
    }

    let prefix = tools.join("traefik");
    let program = prefix.join("bin/traefik");
    if !has_version(&program) {
        println!("Installing Traefik {VERSION} into {}", prefix.display());
        fetch(&prefix).with_context(|| format!("put Traefik {VERSION} on the PATH"))?;
        ensure!(has_version(&program), "{} does not run", program.display());
    }

    Ok(Some(prefix.join("bin")))
}

fn fetch(prefix: &Path) -> Result<()> {
    // A machine with conda may have a mirror for it, and no other way out.
    if let Some(conda) = ["micromamba", "conda"].into_iter().find_map(system::find) {
        let mut create = Command::new(conda);
        create.args(["create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge", "--prefix"]);
        return system::run(create.arg(prefix).arg(format!("traefik=={VERSION}")));
    }

    packages::install(&[RequiredTool { program: "curl", package: "curl", reason: "downloads Traefik" }])?;
    let bin = prefix.join("bin");
    fs::create_dir_all(&bin)?;

    let release = format!("{RELEASES}/v{VERSION}/traefik_v{VERSION}");
    let url = format!("{release}_linux_{}.tar.gz", download::go_architecture(std::env::consts::ARCH)?);
    let archive = prefix.join("traefik.tar.gz");
    download::verified(&url, &format!("{release}_checksums.txt"), &archive)?;

    system::run(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(bin).arg("traefik"))
}

fn has_version(program: &Path) -> bool {
    let output = system::output(Command::new(program).arg("version"));
    output.is_ok_and(|output| output.split_whitespace().nth(1) == Some(VERSION))
}
