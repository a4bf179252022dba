//! Provides a recent kubectl: the machine's own, or else Debian's, unpacked under `target/`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::system::{self, RequiredTool};

/// The kubectl package. It is only unpacked, so that it never replaces the machine's own.
pub(crate) const KUBECTL: RequiredTool =
    RequiredTool { program: "kubectl", package: "kubectl", reason: "talks to the cluster, as users do" };

/// The oldest supported minor version, as the README states.
const OLDEST: u32 = 27;

/// The first Debian release with a recent enough kubectl.
const RELEASE: &str = "trixie";

/// The keyring that signs all Debian releases.
const KEYS: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// Returns the directory to prepend to `PATH` if the machine's kubectl is missing or too old. It is created under
/// `tools`.
///
/// # Errors
/// Fails with instructions if no suitable kubectl can be obtained.
pub(crate) fn dir(tools: &Path) -> Result<Option<PathBuf>> {
    let is_new = |program: &Path| minor(program).is_ok_and(|minor| minor >= OLDEST);
    if is_new(Path::new(KUBECTL.program)) {
        return Ok(None);
    }
    let unpacked = tools.join("usr/bin");
    let program = unpacked.join(KUBECTL.program);
    if !is_new(&program) {
        let why = format!("no kubectl 1.{OLDEST} or newer ({}) is on the PATH", KUBECTL.reason);
        println!("{why}: unpacking the one from Debian {RELEASE} into {}", tools.display());
        let hint = || format!("{why}: install one");
        let apt = of_release(&tools.join("apt")).with_context(hint)?;
        system::unpack(&KUBECTL, tools, &apt).with_context(hint)?;
        ensure!(is_new(&program), hint());
    }
    Ok(Some(unpacked))
}

/// Returns apt options that select only that release, with package lists separate from the machine's.
fn of_release(state: &Path) -> Result<Vec<String>> {
    let state = std::path::absolute(state)?;
    for dir in ["lists/partial", "cache/archives/partial"] {
        fs::create_dir_all(state.join(dir)).with_context(|| format!("cannot create {}", state.display()))?;
    }
    let known = output(Command::new("apt-get").args(["indextargets", "--format", "$(REPO_URI)"]))?;
    let archive = known.lines().find(|uri| uri.trim_end_matches('/').ends_with("/debian"));
    let archive = archive.context("this machine's apt has no Debian repository configured")?;
    let sources = state.join("sources.list");
    fs::write(&sources, format!("deb [signed-by={KEYS}] {archive} {RELEASE} main\n"))?;
    let settings = [
        format!("Dir::Etc::SourceList={}", sources.display()),
        "Dir::Etc::SourceParts=/dev/null".to_owned(),
        format!("Dir::State::Lists={}", state.join("lists").display()),
        format!("Dir::Cache={}", state.join("cache").display()),
        "APT::Sandbox::User=root".to_owned(), // Only this user can access the directories.
    ];
    Ok(settings.into_iter().flat_map(|setting| ["-o".to_owned(), setting]).collect())
}

/// Returns a kubectl's minor version, such as 27 for Kubernetes 1.27.
fn minor(program: &Path) -> Result<u32> {
    let version = output(Command::new(program).args(["version", "--client", "-o", "json"]))?;
    let version: serde_json::Value = serde_json::from_str(&version)?;
    let minor = version["clientVersion"]["minor"].as_str().context("kubectl did not report a minor version")?;
    minor.trim_end_matches('+').parse().with_context(|| format!("{minor:?} is not a minor version"))
}

fn output(command: &mut Command) -> Result<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let output = command.output().with_context(|| format!("cannot run {name}"))?;
    ensure!(output.status.success(), "{name} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
