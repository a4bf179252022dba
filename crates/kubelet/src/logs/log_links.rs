//! Puts container logs where log collectors expect them:
//! `/var/log/pods/<namespace>_<name>_<uid>/<container>/<attempt>.log`, with a symlink to each in `/var/log/containers`.
//!
//! Other nodes on the machine may use the same location, so the node's own log directory has a symlink to the directory
//! of each of its pods.
//!
//! See <https://kubernetes.io/docs/concepts/cluster-administration/logging/#log-location-node>.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

use container_runtime::PodRef;
use tracing::warn;

use crate::volumes::dirs::{self, if_exists};

/// Maximum length of a file name.
const NAME_MAX: usize = 255;

/// Creates the directory for a log. The pod's directory is created under `collected` if possible.
///
/// # Errors
/// Fails if the directory cannot be created.
pub fn prepare(collected: &Path, log: &Path) -> io::Result<()> {
    let Some(dir) = log.parent() else { return Ok(()) };

    if let Some(pod) = dir.parent()
        && let Some(name) = pod.file_name()
        && fs::symlink_metadata(pod).is_err()
    {
        let target = collected.join("pods").join(name);
        if let Err(error) = create_linked_dir(&target, pod)
            && error.kind() != io::ErrorKind::AlreadyExists
        {
            warn!(%error, dir = %target.display(), "cannot create the pod's log directory; log collectors will not find its logs");
        }
    }

    fs::create_dir_all(dir)
}

fn create_linked_dir(target: &Path, link: &Path) -> io::Result<()> {
    fs::create_dir_all(link.parent().unwrap_or(link))?;
    fs::create_dir_all(target)?;
    symlink(target, link)
}

/// Creates the symlink to a container's log in `containers`.
///
/// # Errors
/// Fails if the symlink cannot be created.
pub fn link(collected: &Path, log: &Path, pod: &PodRef, container: &str, id: &str) -> io::Result<()> {
    let Some(log_dir) = log.parent().filter(|dir| dir.exists()) else { return Ok(()) };
    let target = as_collected(log_dir).join(log.file_name().unwrap_or_default());

    let suffix = format!("-{id}.log");
    let mut name = format!("{}_{}_{container}", pod.name, pod.namespace);
    name.truncate(NAME_MAX.saturating_sub(suffix.len()));

    let links_dir = collected.join("containers");
    fs::create_dir_all(&links_dir)?;
    match symlink(target, links_dir.join(name + &suffix)) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Returns a container's log directory as a path under the collected directory. Symlinks further up are not resolved:
/// if `/var/log` is a symlink, a collector's pod sees its target only as `/var/log`.
fn as_collected(dir: &Path) -> PathBuf {
    if let Some(pod) = dir.parent()
        && let Ok(target) = fs::read_link(pod)
        && let Some(container) = dir.file_name()
    {
        return target.join(container);
    }

    dir.to_owned()
}

/// Removes a pod's log directory, following the symlink if it is one.
///
/// # Errors
/// Fails if it cannot be removed.
pub fn remove(pod: &Path) -> io::Result<()> {
    let Ok(target) = fs::read_link(pod) else { return fs::remove_dir_all(pod) };

    if_exists(fs::remove_dir_all(target))?;
    fs::remove_file(pod)
}

/// Opens up the log directories that an earlier release created with a umask of 077. That left the node's `logs_dir`
/// private too. It is changed last, so that this runs only once.
pub fn repair_modes(collected: &Path, logs_dir: &Path) {
    if !is_private(logs_dir) {
        return;
    }

    for pod in dirs::readable_entries(logs_dir) {
        for container in dirs::readable_entries(&pod.path()) {
            repair_mode(&container.path());
        }
        repair_mode(&pod.path());
    }

    repair_mode(&collected.join("pods"));
    repair_mode(&collected.join("containers"));
    repair_mode(logs_dir);
}

fn repair_mode(dir: &Path) {
    if is_private(dir)
        && let Err(error) = fs::set_permissions(dir, fs::Permissions::from_mode(0o755))
    {
        warn!(%error, dir = %dir.display(), "cannot make a log directory readable for log collectors");
    }
}

fn is_private(dir: &Path) -> bool {
    fs::metadata(dir).is_ok_and(|metadata| metadata.is_dir() && metadata.permissions().mode() & 0o777 == 0o700)
}

/// Removes dangling log symlinks.
pub fn clean(collected: &Path) {
    let pods = collected.join("pods");
    for link in dirs::readable_entries(&collected.join("containers")) {
        let is_dangling = fs::read_link(link.path()).is_ok_and(|log| log.starts_with(&pods) && !log.exists());
        if is_dangling && let Err(error) = fs::remove_file(link.path()) {
            warn!(%error, link = %link.path().display(), "cannot remove a dangling log symlink");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod_ref(name: &str) -> PodRef {
        PodRef { namespace: "n".into(), name: name.into(), ..PodRef::default() }
    }

    #[test]
    fn logs_are_in_standard_location_and_removed_with_pod() {
        let dir = tempfile::tempdir().unwrap();
        let own = dir.path().join("data/logs/pods");
        let collected = dir.path().join("var-log");
        let log = own.join("n_p_uid/c/0.log");
        for _ in 0..2 {
            prepare(&collected, &log).unwrap();
            fs::write(&log, "text").unwrap();
            link(&collected, &log, &pod_ref("p"), "c", "id").unwrap();
        }
        let linked = collected.join("containers/p_n_c-id.log");
        assert_eq!(fs::read_to_string(collected.join("pods/n_p_uid/c/0.log")).unwrap(), "text");
        assert_eq!(fs::read_to_string(&linked).unwrap(), "text");
        clean(&collected);
        assert!(linked.exists());
        remove(&own.join("n_p_uid")).unwrap();
        clean(&collected);
        assert!(fs::symlink_metadata(&linked).is_err() && !collected.join("pods/n_p_uid").exists());
        link(&collected, &log, &pod_ref("p"), "c", "id").unwrap();
        let long = "x".repeat(300);
        prepare(&collected, &log).unwrap();
        link(&collected, &log, &pod_ref(&long), "c", "id").unwrap();
        let names: Vec<_> = fs::read_dir(collected.join("containers")).unwrap().flatten().collect();
        assert!(names.iter().any(|one| one.file_name().len() == NAME_MAX));
    }

    #[test]
    fn logs_of_earlier_release_stay_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("logs/pods/n_p_uid/c/0.log");
        fs::create_dir_all(log.parent().unwrap()).unwrap();
        prepare(&dir.path().join("var-log"), &log).unwrap();
        assert!(!dir.path().join("var-log").exists());
        remove(&dir.path().join("logs/pods/n_p_uid")).unwrap();
        assert!(!dir.path().join("logs/pods/n_p_uid").exists());
    }

    #[test]
    fn links_do_not_resolve_symlinked_log_root() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("logs/pods/n_p_uid/c/0.log");
        let collected = dir.path().join("var-log");
        fs::create_dir(dir.path().join("other-disk")).unwrap();
        symlink("other-disk", &collected).unwrap();
        prepare(&collected, &log).unwrap();
        link(&collected, &log, &pod_ref("p"), "c", "id").unwrap();
        let linked = collected.join("containers/p_n_c-id.log");
        assert_eq!(fs::read_link(&linked).unwrap(), collected.join("pods/n_p_uid/c/0.log"));
        clean(&collected);
        assert!(fs::symlink_metadata(&linked).is_err());
    }

    #[test]
    fn private_directories_of_earlier_release_are_opened_once() {
        let dir = tempfile::tempdir().unwrap();
        let own = dir.path().join("logs/pods");
        let collected = dir.path().join("var-log");
        prepare(&collected, &own.join("n_p_uid/c/0.log")).unwrap();
        let dirs = ["pods", "pods/n_p_uid", "pods/n_p_uid/c"].map(|name| collected.join(name));
        let make_private = |dir: &PathBuf| fs::set_permissions(dir, fs::Permissions::from_mode(0o700)).unwrap();
        let modes = || dirs.each_ref().map(|dir| fs::metadata(dir).unwrap().permissions().mode() & 0o777);
        dirs.iter().chain([&own]).for_each(make_private);
        repair_modes(&collected, &own);
        assert_eq!(modes(), [0o755; 3]);
        make_private(&dirs[0]);
        repair_modes(&collected, &own);
        assert_eq!(modes(), [0o700, 0o755, 0o755], "an administrator's later choice stays");
    }
}
