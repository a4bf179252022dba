//! Whether a data directory may become that of a new node. A cluster is founded where nothing is and nothing was, so that a
//! missing disk, or one missing file, is never taken for a new machine. Main function: [`check`].

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

use super::{StartError, former_node::INHERITED};
use crate::home::{CLUSTER_KEY, DISK_KEY, Home, HomeError, UNFINISHED, note::Note};

/// Lies in the data directory from before anything else is written there until its node is a member: what is beside it was never
/// told to anybody, and may go.
pub(super) const BEGUN: &str = "begun";

/// What the file system itself puts into an empty directory (ext4).
pub(crate) const OF_FILE_SYSTEM: &str = "lost+found";

/// What counts as nothing: also what a node leaves behind that could not join or found, since who it is comes first, and the seccomp
/// profiles that an operator lays ready for it.
const NOTHING: [&str; 4] = [OF_FILE_SYSTEM, "identity", "member.json.new", "seccomp"];

/// What a node that was to become a member may have written by then.
const WRITTEN: [&str; 3] = ["raft", CLUSTER_KEY, DISK_KEY];

/// Refuses a data directory without a membership that holds, or held, a node's data. Changes nothing. One that joins is
/// asked for by name and admitted by others, so only who founds has to explain what became of a former node.
pub(super) fn check(data_dir: &Path, founds: bool) -> Result<(), StartError> {
    if data_dir.join(UNFINISHED).exists() {
        return Err(StartError::Unfinished(data_dir.into()));
    }
    // A node that joins may take over the volumes of the one that ran here before.
    let allowed = [&NOTHING[..], if founds { &[] } else { &INHERITED }].concat();
    let found = anything(data_dir, &allowed).map_err(|source| HomeError::Io { path: data_dir.into(), source })?;
    if let Some(found) = found.filter(|_| !data_dir.join(BEGUN).exists()) {
        return Err(StartError::NoMember { path: data_dir.into(), found });
    }
    // Also where something was begun: a join that failed says nothing of the node that was here before.
    match Note::find(data_dir).filter(|_| founds) {
        Some((note, of)) => Err(StartError::Gone { path: data_dir.into(), node: of.node, cluster: of.cluster, note }),
        None => Ok(()),
    }
}

/// The first thing by name in a directory, if there is any but these.
pub(crate) fn anything(data_dir: &Path, but: &[&str]) -> io::Result<Option<String>> {
    let entries = match std::fs::read_dir(data_dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        entries => entries?,
    };
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let names: Vec<String> = names.collect::<io::Result<_>>()?;
    Ok(names.into_iter().filter(|name| !but.contains(&name.as_str())).min())
}

/// A node is about to become a member: what an earlier attempt left, which nobody else has seen, is discarded.
pub(super) fn begin(home: &Home) -> Result<(), HomeError> {
    let marker = home.path(BEGUN);
    let marked = File::create(&marker).and_then(|file| file.sync_all()).and_then(|()| sync(home));
    marked.map_err(|source| HomeError::Io { path: marker, source })?;
    for name in WRITTEN {
        let path = home.path(name);
        // Not what a link leads to: that may be somebody else's.
        let folder = path.symlink_metadata().is_ok_and(|found| found.is_dir());
        let gone = if folder { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
        match gone {
            Err(source) if source.kind() != ErrorKind::NotFound => return Err(HomeError::Io { path, source }),
            _ => {}
        }
    }
    Ok(())
}

/// The node is a member: from now on its data is worth something.
pub(super) fn end(home: &Home) -> Result<(), HomeError> {
    let marker = home.path(BEGUN);
    let removed = match std::fs::remove_file(&marker) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        removed => removed.and_then(|()| sync(home)),
    };
    removed.map_err(|source| HomeError::Io { path: marker, source })
}

fn sync(home: &Home) -> io::Result<()> {
    File::open(home.path(""))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Founds in a directory that holds these; says what is wrong, if anything.
    fn founds(entries: &[&str]) -> Option<String> {
        let dir = tempfile::tempdir().unwrap();
        entries.iter().for_each(|entry| std::fs::create_dir(dir.path().join(entry)).unwrap());
        check(dir.path(), true).err().map(|error| error.to_string())
    }

    #[test]
    fn only_what_is_as_good_as_empty_is_founded_in() {
        for empty in [&[][..], &["lost+found"], &["identity", "seccomp"], &[BEGUN, "identity", "raft", "cluster.key"]] {
            assert_eq!(founds(empty), None, "{empty:?}");
        }
        let rows: [(&[&str], &str); 5] = [
            (&["identity", "raft"], "holds raft but no member.json"),
            (&["disk.key"], "holds disk.key"),
            (&["volumes"], "holds volumes"),
            (&["photos"], "holds photos"),
            (&["restoring"], "run `mesh restore` again"),
        ];
        for (entries, part) in rows {
            let said = founds(entries).unwrap_or_default();
            assert!(said.contains(part), "{entries:?}: {said:?}");
        }
    }

    #[test]
    fn what_was_cut_short_begins_anew_and_what_came_to_its_end_never() {
        let dir = tempfile::tempdir().unwrap();
        let home = Home::open(dir.path()).unwrap();
        begin(&home).unwrap();
        std::fs::create_dir(home.path("raft")).unwrap();
        check(dir.path(), true).unwrap();
        begin(&home).unwrap();
        assert!(!home.path("raft").exists());
        std::fs::create_dir(home.path("raft")).unwrap();
        end(&home).unwrap();
        end(&home).unwrap();
        assert!(matches!(check(dir.path(), true), Err(StartError::NoMember { .. })));
    }
}
