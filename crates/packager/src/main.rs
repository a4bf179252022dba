//! Builds the release artifacts from a `mesh` binary: Debian and RPM packages, a tarball, an SBOM and checksums.
//! `cargo xtask package` runs it. The output is reproducible for the same binary and timestamp.

mod contents;
mod deb;
mod rpm;
mod sbom;
mod tarball;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Parser;
use contents::Contents;
use sha2::{Digest, Sha256};

/// Build packages from a mesh binary.
#[derive(Debug, Parser)]
struct Options {
    /// The binary to package
    #[arg(long)]
    binary: PathBuf,
    /// A kubectl-mesh binary for the same architecture, to publish beside the packages
    #[arg(long)]
    client: Option<PathBuf>,
    /// A binary of the same version that runs on this machine, if --binary is for another architecture
    #[arg(long)]
    native: Option<PathBuf>,
    /// The binary's architecture, as `uname -m` prints it
    #[arg(long, default_value = std::env::consts::ARCH)]
    processor: String,
    /// Override the package version
    #[arg(long, default_value = env!("CARGO_PKG_VERSION"))]
    version: String,
    /// The checkout that the binary was built from
    #[arg(long, default_value = ".")]
    root: PathBuf,
    /// The timestamp of all files, in seconds since the Unix epoch. Usually the time of the last commit
    #[arg(long, env = "SOURCE_DATE_EPOCH")]
    time: u32,
    /// Build only the Debian package
    #[arg(long)]
    deb_only: bool,
    /// The output directory
    #[arg(long)]
    output: PathBuf,
}

/// The metadata that all packages share.
#[derive(Clone, Debug)]
struct Release {
    version: String,
    processor: String,
    time: u32,
}

/// The one-line package summary.
const SUMMARY: &str = "Kubernetes cluster with no masters";

/// The package description.
const DESCRIPTION: &str = "Every machine runs the same binary and serves the Kubernetes API, and any machine may fail. Create a cluster \
 with `mesh up` and add machines with `mesh join`.";

/// The package maintainer.
const MAINTAINER: &str = "The Mesh authors";

fn main() -> Result<()> {
    let options = Options::parse();
    let release =
        Release { version: options.version.clone(), processor: options.processor.clone(), time: options.time };
    let contents = Contents::gather(&options.root, &options.binary, options.native.as_deref())?;

    let name = format!("mesh-{}", release.version);
    let mut packages = vec![(deb::name(&release), deb::package(&release, &contents)?)];
    if !options.deb_only {
        packages.extend([
            (rpm::name(&release), rpm::package(&release, &contents)?),
            (format!("{name}-{}-linux.tar.gz", release.processor), tarball::package(&release, &contents)?),
            (format!("{name}-{}.cdx.json", release.processor), sbom::of(&options.root, &release)?),
        ]);
    }

    let client_name = format!("kubectl-mesh-{}-{}-linux", release.version, release.processor);
    if let Some(client) = &options.client {
        let bytes = fs::read(client).with_context(|| format!("cannot read {}", client.display()))?;
        packages.push((client_name.clone(), bytes));
    }

    fs::create_dir_all(&options.output).with_context(|| format!("cannot create {}", options.output.display()))?;
    let mut sums = String::new();
    for (name, bytes) in &packages {
        fs::write(options.output.join(name), bytes).with_context(|| format!("cannot write {name}"))?;
        sums += &format!("{}  {name}\n", hex(&Sha256::digest(bytes)));
        println!("{} ({} KiB)", options.output.join(name).display(), bytes.len() / 1024);
    }

    if options.client.is_some() {
        fs::set_permissions(options.output.join(client_name), fs::Permissions::from_mode(0o755))?;
    }

    fs::write(options.output.join("SHA256SUMS"), sums)?;
    Ok(())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns sample contents for tests: a binary and a configuration file.
#[cfg(test)]
fn sample() -> (Release, Contents) {
    let release = Release { version: "1.2.3".into(), processor: "x86_64".into(), time: 1_600_000_000 };
    let files = vec![
        contents::File::new("usr/bin/mesh", 0o755, b"program".to_vec()),
        contents::File::new("etc/default/mesh", 0o644, b"NODE_FLAGS=\n".to_vec()),
    ];
    let [installed, removing, removed, keeping, purged] =
        ["installed", "removing", "removed", "keeping", "purged"].map(|name| format!("echo {name}\n"));
    let scripts = contents::Scripts { installed, removing, removed, keeping, purged };
    (release, Contents { files, scripts })
}
