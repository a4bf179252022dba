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

use tracing::warn;

/// Maximum length of a file name.
const NAME_MAX: usize = 255;

/// Creates the directory for a log. The pod's directory is created under `collected` if possible.
///
/// # Errors
/// Fails if the directory cannot be created.
pub fn prepare(collected: &Path, log: &Path) -> io::Result<()> {
    let Some(dir) = log.parent() else { return Ok(()) };
    if let Some((pod, name)) = dir.parent().and_then(|pod| Some((pod, pod.file_name()?)))
        && fs::symlink_metadata(pod).is_err()
    {
        let target = collected.join("pods").join(name);
        let made = fs::create_dir_all(pod.parent().unwrap_or(pod))
            .and_then(|()| fs::create_dir_all(&target))
            .and_then(|()| symlink(&target, pod));
        match made {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                warn!(%error, dir = %target.display(), "cannot create the pod's log directory; log collectors will not find its logs");
            }
            _ => {}
        }
    }
    fs::create_dir_all(dir)
}

/// Creates the symlink to a container's log in `containers`.
///
/// # Errors
/// Fails if the symlink cannot be created.
pub fn link(collected: &Path, log: &Path, [pod, namespace, container, id]: [&str; 4]) -> io::Result<()> {
    let Some(target) = log.parent().filter(|dir| dir.exists()).map(as_collected) else { return Ok(()) };
    let (file, dir) = (log.file_name().unwrap_or_default(), collected.join("containers"));
    let end = format!("-{id}.log");
    let mut name = format!("{pod}_{namespace}_{container}");
    name.truncate(NAME_MAX.saturating_sub(end.len()));
    fs::create_dir_all(&dir)?;
    match symlink(target.join(file), dir.join(name + &end)) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Returns a container's log directory as a path under the collected directory. Symlinks further up are not resolved:
/// if `/var/log` is a symlink, a collector's pod sees its target only as `/var/log`.
fn as_collected(dir: &Path) -> PathBuf {
    let pod = dir.parent().and_then(|pod| fs::read_link(pod).ok());
    pod.zip(dir.file_name()).map_or_else(|| dir.to_owned(), |(pod, container)| pod.join(container))
}

/// Removes a pod's log directory, following the symlink if it is one.
///
/// # Errors
/// Fails if it cannot be removed.
pub fn remove(pod: &Path) -> io::Result<()> {
    if let Ok(target) = fs::read_link(pod) {
        match fs::remove_dir_all(target) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => return fs::remove_file(pod),
        }
    }
    fs::remove_dir_all(pod)
}

/// Opens up the log directories that an earlier release created with a umask of 077. That left `own`, the node's log
/// directory, private too. It is changed last, so that this runs only once.
pub fn repair_modes(collected: &Path, own: &Path) {
    let is_private =
        |dir: &Path| fs::metadata(dir).is_ok_and(|found| found.is_dir() && found.permissions().mode() & 0o777 == 0o700);
    if !is_private(own) {
        return;
    }
    let children =
        |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect::<Vec<_>>();
    let pods = children(own).into_iter().flat_map(|pod| children(&pod).into_iter().chain([pod]));
    let dirs = pods.chain([collected.join("pods"), collected.join("containers"), own.to_owned()]);
    for dir in dirs.filter(|dir| is_private(dir)) {
        if let Err(error) = fs::set_permissions(&dir, fs::Permissions::from_mode(0o755)) {
            warn!(%error, dir = %dir.display(), "cannot make a log directory readable for log collectors");
        }
    }
}

/// Removes dangling log symlinks.
pub fn clean(collected: &Path) {
    let pods = collected.join("pods");
    for link in fs::read_dir(collected.join("containers")).into_iter().flatten().flatten() {
        let ours = fs::read_link(link.path()).is_ok_and(|log| log.starts_with(&pods) && !log.exists());
        if ours && let Err(error) = fs::remove_file(link.path()) {
            warn!(%error, link = %link.path().display(), "cannot remove a dangling log symlink");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_are_in_standard_location_and_removed_with_pod() {
        let dir = tempfile::tempdir().unwrap();
        let (own, collected) = (dir.path().join("data/logs/pods"), dir.path().join("var-log"));
        let log = own.join("n_p_uid/c/0.log");
        let of = ["p", "n", "c", "id"];
        for _ in 0..2 {
            prepare(&collected, &log).unwrap();
            fs::write(&log, "text").unwrap();
            link(&collected, &log, of).unwrap();
        }
        let linked = collected.join("containers/p_n_c-id.log");
        assert_eq!(fs::read_to_string(collected.join("pods/n_p_uid/c/0.log")).unwrap(), "text");
        assert_eq!(fs::read_to_string(&linked).unwrap(), "text");
        clean(&collected);
        assert!(linked.exists());
        remove(&own.join("n_p_uid")).unwrap();
        clean(&collected);
        assert!(fs::symlink_metadata(&linked).is_err() && !collected.join("pods/n_p_uid").exists());
        link(&collected, &log, of).unwrap();
        let long = "x".repeat(300);
        prepare(&collected, &log).unwrap();
        link(&collected, &log, [&long, "n", "c", "id"]).unwrap();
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
        let (log, collected) = (dir.path().join("logs/pods/n_p_uid/c/0.log"), dir.path().join("var-log"));
        fs::create_dir(dir.path().join("other-disk")).unwrap();
        symlink("other-disk", &collected).unwrap();
        prepare(&collected, &log).unwrap();
        link(&collected, &log, ["p", "n", "c", "id"]).unwrap();
        let linked = collected.join("containers/p_n_c-id.log");
        assert_eq!(fs::read_link(&linked).unwrap(), collected.join("pods/n_p_uid/c/0.log"));
        clean(&collected);
        assert!(fs::symlink_metadata(&linked).is_err());
    }

    #[test]
    fn private_directories_of_earlier_release_are_opened_once() {
        let dir = tempfile::tempdir().unwrap();
        let (own, collected) = (dir.path().join("logs/pods"), dir.path().join("var-log"));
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
