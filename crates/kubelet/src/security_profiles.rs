//! Loads `Localhost` seccomp profiles from the node ([`seccomp`]) and checks AppArmor profiles.
//!
//! See <https://kubernetes.io/docs/tutorials/security/seccomp/> and
//! <https://kubernetes.io/docs/tutorials/security/apparmor/>.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use container_runtime::Seccomp;
use kubelet_core::model::Pod;
use kubelet_core::node::app_armor;
use kubelet_core::pod_history::PodFailure;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::timeout;
use tracing::info;

use super::host_info;
use super::volumes::beneath;
use super::volumes::mounts::blocking;

/// The tool that compiles AppArmor profiles and loads them. The kernel accepts only compiled profiles.
const PARSER: &str = "apparmor_parser";

/// The timeout of the parser, because other pods wait for it.
const PARSER_MAX: Duration = Duration::from_secs(10);

/// Maximum size of a seccomp profile. One that lists every syscall with its arguments is a tenth of this.
const BYTES_MAX: u64 = 1 << 20;

/// Resolves a container's seccomp profile, reading its file if it has one.
///
/// # Errors
/// Fails if the file does not exist under `dir` or is too large.
pub async fn seccomp(dir: &Path, profile: &Seccomp) -> Result<Seccomp, String> {
    match profile {
        Seccomp::Unconfined | Seccomp::RuntimeDefault | Seccomp::Profile { .. } => Ok(profile.clone()),
        Seccomp::Localhost(file) => {
            let (dir, file, name) = (dir.to_owned(), file.clone(), dir.join(file).display().to_string());
            let text = blocking(move || read(&dir, file)).await;
            let text =
                text.map_err(|why| format!("cannot load seccomp profile {}: {why}", api::gotext::quote(&name)))?;
            Ok(Seccomp::Profile { name, text })
        }
    }
}

/// Checks that a pod's AppArmor profiles can be enforced, and loads the default profile if it is missing.
///
/// # Errors
/// Returns the reason and message of the rejected pod.
pub async fn app_armor(pod: &Pod) -> Result<(), PodFailure> {
    let (mut loaded, mut failure) = (host_info::app_armor(), None);
    if app_armor::lacks_default(pod, loaded.as_deref()) {
        match timeout(PARSER_MAX, load(PARSER, app_armor::PROFILE)).await {
            Ok(Ok(())) => info!("loaded the RuntimeDefault AppArmor profile"),
            Ok(Err(why)) => failure = Some(why),
            Err(_) => failure = Some(format!("{PARSER} took more than {PARSER_MAX:?}")),
        }
        loaded = host_info::app_armor();
    }
    app_armor::check_profiles(pod, loaded.as_deref(), failure.as_deref())
}

async fn load(parser: &str, profile: &str) -> Result<(), String> {
    let mut command = Command::new(parser);
    command.args(["--skip-cache", "--replace"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut running = command.kill_on_drop(true).spawn().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => format!("{parser} is not on this node: install the package apparmor"),
        _ => format!("{parser}: {error}"),
    })?;
    if let Some(mut input) = running.stdin.take() {
        // If the parser exits early, its stderr has the reason.
        let _ = input.write_all(profile.as_bytes()).await;
    }
    let ended = running.wait_with_output().await.map_err(|error| format!("{parser}: {error}"))?;
    let stderr = String::from_utf8_lossy(&ended.stderr);
    match ended.status.success() {
        true => Ok(()),
        false => Err(format!("{parser}: {}", stderr.lines().last().unwrap_or("failed with no output"))),
    }
}

fn read(dir: &Path, file: PathBuf) -> io::Result<Box<[u8]>> {
    let mut text = Vec::new();
    beneath::open_file(dir, &file)?.take(BYTES_MAX + 1).read_to_end(&mut text)?;
    if text.len() as u64 > BYTES_MAX {
        return Err(io::Error::other(format!("the file is larger than {BYTES_MAX} bytes")));
    }
    Ok(text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reports_why_profile_cannot_be_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let (parser, taken) = (dir.path().join("parser"), dir.path().join("taken"));
        let script = |text: &str| {
            std::fs::write(&parser, format!("#!/bin/sh\n{text}\n")).unwrap();
            std::fs::set_permissions(&parser, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        };
        let name = parser.to_str().unwrap();
        let missing = format!("{name} is not on this node: install the package apparmor");
        assert_eq!(load(name, "profile").await, Err(missing));
        script(&format!("cat > {}", taken.display()));
        assert_eq!(load(name, "profile").await, Ok(()));
        assert_eq!(std::fs::read_to_string(&taken).unwrap(), "profile");
        script("echo syntax error >&2; exit 1");
        assert_eq!(load(name, "profile").await, Err(format!("{name}: syntax error")));
    }

    #[tokio::test]
    async fn profiles_are_read_only_from_profile_dir() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("seccomp");
        std::fs::create_dir_all(directory.join("profiles")).unwrap();
        std::fs::write(directory.join("profiles/a.json"), "{}").unwrap();
        std::fs::write(dir.path().join("b.json"), "{}").unwrap();
        std::os::unix::fs::symlink("../b.json", directory.join("b.json")).unwrap();
        std::fs::write(directory.join("long.json"), vec![b' '; 1 + usize::try_from(BYTES_MAX).unwrap()]).unwrap();
        let load = async |file: &str| seccomp(&directory, &Seccomp::Localhost(file.into())).await;
        let found = load("profiles/a.json").await.unwrap();
        assert!(matches!(found, Seccomp::Profile { text, .. } if *text == *b"{}"));
        for bad in ["../b.json", "b.json", "long.json", "profiles", "none.json"] {
            let refused = load(bad).await.unwrap_err();
            let expect = format!("cannot load seccomp profile \"{}\": ", directory.join(bad).display());
            assert!(refused.starts_with(&expect), "{refused}");
        }
    }
}
