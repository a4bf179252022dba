//! Containers' logs where those look who collect logs: `pods/<namespace>_<name>_<uid>/<container>/<attempt>.log` below `/var/log`, and a
//! link to each in `containers` beside it. Main functions: [`prepare`], [`link`], [`clean`]. Spec:
//! <https://kubernetes.io/docs/concepts/cluster-administration/logging/#log-location-node>.
//!
//! The node's own folder has a link to the folder of each of its pods: others may have theirs beside them.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use tracing::warn;

/// Longest name of a file.
const NAME_MAX: usize = 255;

/// Makes the folder of a log; a pod's is made among those of `collected`, where that can be.
///
/// # Errors
/// Where it cannot be made.
pub fn prepare(collected: &Path, log: &Path) -> io::Result<()> {
    let Some(folder) = log.parent() else { return Ok(()) };
    if let Some((pod, name)) = folder.parent().and_then(|pod| Some((pod, pod.file_name()?)))
        && fs::symlink_metadata(pod).is_err()
    {
        let there = collected.join("pods").join(name);
        let made = fs::create_dir_all(pod.parent().unwrap_or(pod))
            .and_then(|()| fs::create_dir_all(&there))
            .and_then(|()| symlink(&there, pod));
        match made {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                warn!(%error, folder = %there.display(), "logs are kept where nobody collects them");
            }
            _ => {}
        }
    }
    fs::create_dir_all(folder)
}

/// Links to the log of a container: `of` is its pod's name, its namespace, its own name and its id.
///
/// # Errors
/// Where it cannot.
pub fn link(collected: &Path, log: &Path, [pod, namespace, container, id]: [&str; 4]) -> io::Result<()> {
    let Some(there) = log.parent().filter(|folder| folder.exists()).map(as_collected) else { return Ok(()) };
    let (file, folder) = (log.file_name().unwrap_or_default(), collected.join("containers"));
    let end = format!("-{id}.log");
    let mut name = format!("{pod}_{namespace}_{container}");
    name.truncate(NAME_MAX.saturating_sub(end.len()));
    fs::create_dir_all(&folder)?;
    match symlink(there.join(file), folder.join(name + &end)) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// A container's folder by its name among those that are collected. Links further up are not resolved: where `/var/log` is one, a
/// collector's pod has what it leads to as `/var/log`, and under no other name.
fn as_collected(folder: &Path) -> PathBuf {
    let pod = folder.parent().and_then(|pod| fs::read_link(pod).ok());
    pod.zip(folder.file_name()).map_or_else(|| folder.to_owned(), |(pod, container)| pod.join(container))
}

/// Removes the folder of a pod's logs, wherever it is.
///
/// # Errors
/// Where it cannot.
pub fn remove(pod: &Path) -> io::Result<()> {
    if let Ok(there) = fs::read_link(pod) {
        match fs::remove_dir_all(there) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => return fs::remove_file(pod),
        }
    }
    fs::remove_dir_all(pod)
}

/// Removes links to logs that are gone.
pub fn clean(collected: &Path) {
    let pods = collected.join("pods");
    for link in fs::read_dir(collected.join("containers")).into_iter().flatten().flatten() {
        let ours = fs::read_link(link.path()).is_ok_and(|log| log.starts_with(&pods) && !log.exists());
        if ours && let Err(error) = fs::remove_file(link.path()) {
            warn!(%error, link = %link.path().display(), "a link to a log that is gone stays");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_are_among_those_that_are_collected_and_go_with_their_pod() {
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
    fn logs_of_an_earlier_release_stay_where_they_are() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("logs/pods/n_p_uid/c/0.log");
        fs::create_dir_all(log.parent().unwrap()).unwrap();
        prepare(&dir.path().join("var-log"), &log).unwrap();
        assert!(!dir.path().join("var-log").exists());
        remove(&dir.path().join("logs/pods/n_p_uid")).unwrap();
        assert!(!dir.path().join("logs/pods/n_p_uid").exists());
    }

    #[test]
    fn links_stay_within_a_folder_that_is_a_link_itself() {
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
}
