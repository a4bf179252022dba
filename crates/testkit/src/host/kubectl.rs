//! Provides a recent kubectl: the machine's own, Debian's package, or the Kubernetes project's release.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::download;
use super::packages::{self, RequiredTool};
use crate::system::{self, output};

/// The oldest supported minor version.
const OLDEST: u32 = 27;

/// The first Debian release with a recent enough kubectl.
const DEBIAN_RELEASE: &str = "trixie";

/// The keyring that signs all Debian releases.
const DEBIAN_KEYS: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// See <https://kubernetes.io/docs/tasks/tools/install-kubectl-linux/>.
fn upstream_url(architecture: &str) -> String {
    format!("https://dl.k8s.io/release/v{}.0/bin/linux/{architecture}/kubectl", api_version::RELEASE)
}

/// Makes `apt-get indextargets` print what [`source`] parses.
const APT_FORMAT: &str = "$(LABEL) $(REPO_URI)";

#[derive(Debug, PartialEq, Eq)]
enum Source {
    /// The machine's Debian mirror, which also works where nothing else is reachable.
    Debian {
        mirror: String,
    },
    Upstream {
        url: String,
    },
}

/// Returns the directory to prepend to `PATH` if the machine's kubectl is missing or too old. It is created under
/// `tools`.
///
/// # Errors
/// Fails with instructions if no suitable kubectl can be obtained.
pub fn dir(tools: &Path) -> Result<Option<PathBuf>> {
    if is_recent(Path::new("kubectl")) {
        return Ok(None);
    }

    let bin = tools.join("usr/bin");
    let program = bin.join("kubectl");
    if !is_recent(&program) {
        fs::create_dir_all(&bin).with_context(|| format!("cannot create {}", bin.display()))?;
        fetch(tools, &program).with_context(|| format!("put kubectl 1.{OLDEST} or newer on the PATH"))?;
    }

    Ok(Some(bin))
}

fn fetch(tools: &Path, program: &Path) -> Result<()> {
    // A machine without apt has no repositories.
    let repositories = output(Command::new("apt-get").args(["indextargets", "--format", APT_FORMAT]));

    match source(&repositories.unwrap_or_default(), std::env::consts::ARCH)? {
        Source::Debian { mirror } => {
            println!("Unpacking kubectl from Debian {DEBIAN_RELEASE} into {}", tools.display());
            unpack_debian_package(&mirror, tools)?;
        }
        Source::Upstream { url } => {
            packages::install(&[RequiredTool { program: "curl", package: "curl", reason: "downloads kubectl" }])?;
            println!("Downloading {url} into {}", tools.display());
            download(&url, program)?;
        }
    }

    ensure!(is_recent(program), "{} does not run", program.display());
    Ok(())
}

fn source(repositories: &str, architecture: &str) -> Result<Source> {
    // Only the label identifies Debian's archive. The URLs of many third-party repositories end in `/debian` too.
    let mirror = repositories.lines().filter_map(|line| line.rsplit_once(' ')).find(|(label, _)| *label == "Debian");
    if let Some((_, mirror)) = mirror {
        return Ok(Source::Debian { mirror: mirror.to_owned() });
    }

    let architecture = download::go_architecture(architecture)?;
    Ok(Source::Upstream { url: upstream_url(architecture) })
}

/// Downloads an executable, and checks it against the checksum beside it.
fn download(url: &str, program: &Path) -> Result<()> {
    download::verified(url, &format!("{url}.sha256"), program)?;
    Ok(fs::set_permissions(program, fs::Permissions::from_mode(0o755))?)
}

/// Unpacks the package without installing it, using package lists that are separate from the machine's.
fn unpack_debian_package(mirror: &str, tools: &Path) -> Result<()> {
    let state = std::path::absolute(tools.join("apt"))?;
    for dir in ["lists/partial", "cache/archives/partial"] {
        fs::create_dir_all(state.join(dir))?;
    }

    let sources = state.join("sources.list");
    fs::write(&sources, format!("deb [signed-by={DEBIAN_KEYS}] {mirror} {DEBIAN_RELEASE} main\n"))?;

    let settings = [
        format!("-oDir::Etc::SourceList={}", sources.display()),
        "-oDir::Etc::SourceParts=/dev/null".to_owned(),
        format!("-oDir::State::Lists={}", state.join("lists").display()),
        format!("-oDir::Cache={}", state.join("cache").display()),
        // apt's own user may not be able to access these directories.
        "-oAPT::Sandbox::User=root".to_owned(),
    ];
    system::run(Command::new("apt-get").args(&settings).args(["update", "-qq"]))?;
    system::run(Command::new("apt-get").args(&settings).args(["download", "-qq", "kubectl"]).current_dir(&state))?;

    let mut files = fs::read_dir(&state)?.flatten().map(|entry| entry.path());
    let package = files.find(|path| path.extension().is_some_and(|end| end == "deb")).context("no package arrived")?;
    system::run(Command::new("dpkg-deb").arg("-x").arg(package).arg(tools))?;

    Ok(fs::remove_dir_all(state)?)
}

fn is_recent(program: &Path) -> bool {
    minor(program).is_ok_and(|minor| minor >= OLDEST)
}

/// Returns a kubectl's minor version, such as 27 for Kubernetes 1.27.
fn minor(program: &Path) -> Result<u32> {
    let version = output(Command::new(program).args(["version", "--client", "-o", "json"]))?;
    let version: serde_json::Value = serde_json::from_str(&version)?;
    let minor = version["clientVersion"]["minor"].as_str().context("kubectl did not report a minor version")?;
    minor.trim_end_matches('+').parse().with_context(|| format!("{minor:?} is not a minor version"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_debian_mirror_replaces_the_upstream_release() {
        let upstream = |architecture: &str| Source::Upstream { url: upstream_url(architecture) };
        let debian = "Docker CE https://docker.test/debian/\n\
                      Debian-Security http://mirror.test/security/\n\
                      Debian Backports http://backports.test/\n\
                      Debian mirror+file:/etc/apt/mirrors/debian.list/\n";
        let cases = [
            (debian, "x86_64", Source::Debian { mirror: "mirror+file:/etc/apt/mirrors/debian.list/".to_owned() }),
            ("Ubuntu http://mirror.test/ubuntu/\nOther http://other.test/debian/\n", "x86_64", upstream("amd64")),
            ("", "aarch64", upstream("arm64")),
        ];

        for (repositories, architecture, expected) in cases {
            assert_eq!(source(repositories, architecture).unwrap(), expected);
        }
        assert!(source("", "riscv64").is_err());
    }

    #[test]
    fn a_download_is_installed_only_if_its_checksum_matches() {
        let dir = tempfile::tempdir().unwrap();
        let release = dir.path().join("release");
        let url = format!("file://{}", release.display());
        let program = dir.path().join("kubectl");

        // The SHA-256 of "abc".
        let checksum = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        fs::write(release.with_extension("sha256"), checksum).unwrap();

        fs::write(&release, "ab").unwrap();
        assert!(download(&url, &program).unwrap_err().to_string().contains("wrong checksum"));
        assert!(!program.exists());

        fs::write(&release, "abc").unwrap();
        download(&url, &program).unwrap();
        assert_eq!(program.metadata().unwrap().permissions().mode() & 0o777, 0o755);
    }
}
