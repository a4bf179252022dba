//! Loads `Localhost` seccomp profiles from the node (`seccomp`) and checks and loads AppArmor profiles.
//!
//! See <https://kubernetes.io/docs/tutorials/security/seccomp/> and
//! <https://kubernetes.io/docs/tutorials/security/apparmor/>.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Once;
use std::time::Duration;

use api_views::Pod;
use container_runtime::{AppArmor, Seccomp};
use kubelet_core::node::app_armor;
use kubelet_core::pod_history::PodFailure;
use kubelet_core::root_dir::Root;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::node::host_info;
use crate::volumes::beneath;
use crate::volumes::mounts::blocking;

/// The tool that compiles AppArmor profiles and loads them. The kernel accepts only compiled profiles.
const PARSER: &str = "apparmor_parser";

/// The directory in which the parser looks for [`ABI`].
const POLICY_DIR: &str = "/etc/apparmor.d";

/// The feature set that the default profile is written for. With a newer one, its `network` rule no longer allows Unix
/// sockets on Linux 6.17.
const ABI: &str = "abi/3.0";

/// The timeout of the parser, because other pods wait for it.
const PARSER_MAX: Duration = Duration::from_secs(30);

/// Maximum size of a seccomp profile. One that lists every syscall with its arguments is a tenth of this.
const BYTES_MAX: u64 = 1 << 20;

/// Why a container's profile cannot be enforced.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProfileError {
    #[error("cannot load seccomp profile {}: {cause}", api::gotext::quote(name))]
    Seccomp { name: String, cause: io::Error },
    #[error("AppArmor is not enabled on the host")]
    AppArmorDisabled,
    #[error("apparmor profile not found {name}")]
    NotFound { name: String },
    #[error("cannot load the default AppArmor profile: {0}")]
    LoadFailed(LoadError),
    #[error("{}", LoadError::Timeout)]
    LoadTimedOut,
}

/// Why the parser did not load an AppArmor profile.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error("{parser} is not on this node: install the package apparmor")]
    NoParser { parser: String },
    #[error("{parser}: {cause}")]
    Io { parser: String, cause: io::Error },
    #[error("{parser}: {output}")]
    Rejected { parser: String, output: String },
    #[error("{PARSER} took more than {PARSER_MAX:?}")]
    Timeout,
}

/// Resolves a container's seccomp profile, reading its file if it has one.
///
/// The file is in `profiles_dir`, or else in the kubelet's root directory, where tools that install profiles put it.
///
/// # Errors
/// Fails if the file does not exist or is too large.
pub(crate) async fn seccomp(profiles_dir: &Path, root: &Root, profile: &Seccomp) -> Result<Seccomp, ProfileError> {
    let Seccomp::Localhost(file) = profile.clone() else { return Ok(profile.clone()) };

    let metadata = tokio::fs::symlink_metadata(profiles_dir.join(&file)).await;
    let is_missing = metadata.is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
    let dir = if is_missing { root.join("seccomp") } else { profiles_dir.to_owned() };

    let name = dir.join(&file).display().to_string();
    match blocking(move || read(&dir, file)).await {
        Ok(text) => Ok(Seccomp::Profile { name, text }),
        Err(cause) => Err(ProfileError::Seccomp { name, cause }),
    }
}

/// Checks that a pod's AppArmor profiles can be enforced, and loads the default profile if it is missing.
///
/// # Errors
/// Returns the reason and message of the rejected pod.
pub(crate) async fn app_armor(pod: &Pod) -> Result<(), PodFailure> {
    let mut loaded = host_info::app_armor();
    let mut failure = None;
    if app_armor::lacks_default(pod, loaded.as_deref()) {
        failure = load_default().await.err().map(|error| error.to_string());
        loaded = host_info::app_armor();
    }

    app_armor::check_profiles(pod, loaded.as_deref(), failure.as_deref())
}

/// Resolves a container's AppArmor profile, and loads the default profile if it is missing, as after a reboot.
///
/// # Errors
/// Fails if a requested profile cannot be enforced.
pub(crate) async fn resolve_app_armor(profile: &AppArmor) -> Result<AppArmor, ProfileError> {
    resolve_with(profile, host_info::app_armor().as_deref(), load_default()).await
}

/// Returns the AppArmor profile that a container will run with, and loads the default profile if it is missing.
/// `loaded` lists the kernel's profiles, or is `None` without AppArmor. `load` is awaited only if it is needed.
async fn resolve_with(
    profile: &AppArmor,
    loaded: Option<&[String]>,
    load: impl Future<Output = Result<(), LoadError>>,
) -> Result<AppArmor, ProfileError> {
    static WARNING: Once = Once::new();

    let name = match (profile, loaded) {
        (AppArmor::Unconfined, _) | (AppArmor::HostDefault, None) => return Ok(AppArmor::Unconfined),
        (AppArmor::Profile(_), None) => return Err(ProfileError::AppArmorDisabled),
        (AppArmor::HostDefault, Some(_)) => app_armor::RUNTIME_DEFAULT,
        (AppArmor::Profile(name), Some(_)) => name,
    };

    if loaded.unwrap_or_default().iter().any(|loaded_name| loaded_name == name) {
        return Ok(AppArmor::Profile(name.to_owned()));
    }
    if name != app_armor::RUNTIME_DEFAULT {
        return Err(ProfileError::NotFound { name: name.to_owned() });
    }

    match load.await {
        Ok(()) => Ok(AppArmor::Profile(name.to_owned())),
        // A timeout says nothing about whether the host supports AppArmor.
        Err(LoadError::Timeout) => Err(ProfileError::LoadTimedOut),
        // The kernel has AppArmor, but this node cannot use it, as in a container.
        Err(why) if *profile == AppArmor::HostDefault => {
            WARNING.call_once(|| warn!(%why, "cannot load the default AppArmor profile; containers run without one"));
            Ok(AppArmor::Unconfined)
        }
        Err(error) => Err(ProfileError::LoadFailed(error)),
    }
}

/// Loads the default profile unless another task just did.
async fn load_default() -> Result<(), LoadError> {
    static LOADING: Mutex<()> = Mutex::const_new(());

    let work = async {
        let _turn = LOADING.lock().await;
        if !host_info::app_armor()
            .unwrap_or_default()
            .iter()
            .any(|loaded_name| loaded_name == app_armor::RUNTIME_DEFAULT)
        {
            load(PARSER, &default_profile(Path::new(POLICY_DIR))).await?;
            info!("loaded the RuntimeDefault AppArmor profile");
        }
        Ok(())
    };

    timeout(PARSER_MAX, work).await.map_err(|_| LoadError::Timeout)?
}

/// Returns the default profile, pinned to [`ABI`] as in containerd. AppArmor 2 has neither the file nor the keyword.
fn default_profile(policy_dir: &Path) -> String {
    if !policy_dir.join(ABI).exists() {
        return app_armor::PROFILE.to_owned();
    }

    format!("abi <{ABI}>,\n{}", app_armor::PROFILE)
}

/// Loads the text of an AppArmor profile into the kernel, by piping it to the executable `parser`.
async fn load(parser: &str, profile: &str) -> Result<(), LoadError> {
    let io_error = |cause| LoadError::Io { parser: parser.to_owned(), cause };

    let mut command = Command::new(parser);
    command.args(["--skip-cache", "--replace"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut running = command.kill_on_drop(true).spawn().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => LoadError::NoParser { parser: parser.to_owned() },
        _ => io_error(error),
    })?;

    if let Some(mut input) = running.stdin.take() {
        // If the parser exits early, its stderr has the reason.
        let _ = input.write_all(profile.as_bytes()).await;
    }
    let exited = running.wait_with_output().await.map_err(io_error)?;
    if exited.status.success() {
        return Ok(());
    }

    let stderr = String::from_utf8_lossy(&exited.stderr);
    let last_line = stderr.lines().last().unwrap_or("failed with no output");
    Err(LoadError::Rejected { parser: parser.to_owned(), output: last_line.to_owned() })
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

    #[test]
    fn default_profile_pins_the_abi_if_the_host_has_it() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(default_profile(dir.path()), app_armor::PROFILE);

        std::fs::create_dir(dir.path().join("abi")).unwrap();
        std::fs::write(dir.path().join("abi/3.0"), "").unwrap();
        assert_eq!(default_profile(dir.path()).strip_prefix("abi <abi/3.0>,\n"), Some(app_armor::PROFILE));
    }

    #[tokio::test]
    async fn reports_why_profile_cannot_be_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let parser = dir.path().join("parser");
        let taken = dir.path().join("taken");
        let script = |text: &str| {
            std::fs::write(&parser, format!("#!/bin/sh\n{text}\n")).unwrap();
            std::fs::set_permissions(&parser, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        };
        let name = parser.to_str().unwrap();
        let load_profile = async || load(name, "profile").await.map_err(|error| error.to_string());
        let missing = format!("{name} is not on this node: install the package apparmor");
        assert_eq!(load_profile().await, Err(missing));
        script(&format!("cat > {}", taken.display()));
        assert_eq!(load_profile().await, Ok(()));
        assert_eq!(std::fs::read_to_string(&taken).unwrap(), "profile");
        script("echo syntax error >&2; exit 1");
        assert_eq!(load_profile().await, Err(format!("{name}: syntax error")));
    }

    #[tokio::test]
    async fn default_profile_is_loaded_when_a_container_needs_it() {
        let named = |name: &str| AppArmor::Profile(name.to_owned());
        let implicit = AppArmor::HostDefault;
        let explicit = named(app_armor::RUNTIME_DEFAULT);
        type Load = fn() -> Result<(), LoadError>;
        let works: Load = || Ok(());
        let fails: Load = || Err(LoadError::NoParser { parser: PARSER.to_owned() });
        let hangs: Load = || Err(LoadError::Timeout);
        let nothing: &[String] = &[];
        let default: &[String] = &[app_armor::RUNTIME_DEFAULT.to_owned()];
        let cases = [
            (&implicit, None, &works, Some(AppArmor::Unconfined)),
            (&implicit, Some(nothing), &works, Some(explicit.clone())),
            (&implicit, Some(default), &fails, Some(explicit.clone())),
            (&implicit, Some(nothing), &fails, Some(AppArmor::Unconfined)),
            (&implicit, Some(nothing), &hangs, None),
            (&explicit, Some(nothing), &works, Some(explicit.clone())),
            (&explicit, Some(nothing), &fails, None),
            (&explicit, None, &works, None),
            (&named("own"), Some(default), &works, None),
        ];
        for (profile, loaded, load, expect) in cases {
            let found = resolve_with(profile, loaded, std::future::ready(load())).await;
            assert_eq!(found.ok(), expect, "{profile:?} {loaded:?} {:?}", load());
        }
    }

    #[tokio::test]
    async fn profile_in_the_data_dir_hides_one_in_the_kubelet_root() {
        let dir = tempfile::tempdir().unwrap();
        let profile = Seccomp::Localhost("a.json".into());

        for name in ["seccomp", "own"] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
            std::fs::write(dir.path().join(name).join("a.json"), name).unwrap();

            let found = seccomp(&dir.path().join("own"), &Root::new(dir.path()), &profile).await.unwrap();
            assert!(matches!(found, Seccomp::Profile { text, .. } if *text == *name.as_bytes()));
        }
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
        let root = Root::new(dir.path());
        let load = async |file: &str| seccomp(&directory, &root, &Seccomp::Localhost(file.into())).await;
        let found = load("profiles/a.json").await.unwrap();
        assert!(matches!(found, Seccomp::Profile { text, .. } if *text == *b"{}"));
        for bad in ["../b.json", "b.json", "long.json", "profiles", "none.json"] {
            let refused = load(bad).await.unwrap_err().to_string();
            let expect = format!("cannot load seccomp profile \"{}\": ", directory.join(bad).display());
            assert!(refused.starts_with(&expect), "{refused}");
        }
    }
}
