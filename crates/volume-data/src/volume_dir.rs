//! The directories of one volume on one node, and the atomic renames that hand the volume over.
//!
//! Pods can mount only the live directory, `<volumes>/<handle>`. Copies in transit are in `.work/<handle>`, and
//! displaced ones in `.set-aside`. Every step can be repeated, also after a power cut.
//!
//! Each move or restore has a number that is higher than those of all earlier ones. The node records the last number
//! that it finished, so a late request from a deposed leader has no effect.

mod standby;

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use host_fs::atomic;

use crate::job::Job;
pub use crate::remove::remove;
use crate::transfer::{self, Pass};

/// The directory of the copies in transit.
pub const WORK: &str = ".work";

/// The directory of the copies that were displaced. Only an operator deletes them.
pub const SET_ASIDE: &str = ".set-aside";

const INCOMING: &str = "incoming";
const OUTGOING: &str = "outgoing";

/// A copy whose deletion has begun.
const ERASING: &str = "erasing";

/// A marker that the incoming copy is complete.
const COMPLETE: &str = "complete";

/// The manifest of the last pass that was sent.
const SENT: &str = "sent";

/// The file with the number of the last finished operation.
const FINISHED: &str = "finished";

/// The file that names the claim, for an operator who finds the data without its record.
const CLAIM: &str = "claim";

/// A copy or a marker in the work directory, with the operation that made it.
struct Numbered {
    operation: u64,
    path: PathBuf,
}

/// The directories of one volume. The caller ensures that only one thread uses them at a time.
#[derive(Clone, Debug)]
pub struct VolumeDir {
    volumes: PathBuf,
    handle: String,
}

impl VolumeDir {
    /// `handle` must be a plain directory name.
    #[must_use]
    pub fn new(volumes: &Path, handle: &str) -> Self {
        Self { volumes: volumes.to_owned(), handle: handle.to_owned() }
    }

    /// Returns the directory that pods mount.
    #[must_use]
    pub fn live(&self) -> PathBuf {
        self.volumes.join(&self.handle)
    }

    /// Returns the scratch directory for backups.
    #[must_use]
    pub fn staging(&self) -> PathBuf {
        self.work().join("staging")
    }

    /// Returns the directory that describes what the replica on another node has.
    #[must_use]
    pub fn replicated(&self) -> PathBuf {
        self.work().join("replicated")
    }

    /// Returns the name of the live directory.
    #[must_use]
    pub fn handle(&self) -> &str {
        &self.handle
    }

    /// Returns whether the node has the volume's data, even if it is detached.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.live().is_dir() || self.numbered(OUTGOING).is_ok_and(|copies| !copies.is_empty())
    }

    /// Prepares a pass of a move, and returns the tree to send and its manifest. A volume that no pod has used yet has
    /// no directory, and gets one if `may_create` is set.
    ///
    /// # Errors
    /// Fails if the operation is over or the data is missing.
    pub fn to_send(&self, operation: u64, may_create: bool) -> io::Result<(PathBuf, PathBuf)> {
        self.begin(operation)?;
        if may_create && !self.exists() {
            self.create_live()?;
        }

        let root = [self.outgoing(operation), self.live()].into_iter().find(|path| path.is_dir());
        let missing = || io::Error::other(format!("the volume's directory {} is missing", self.live().display()));
        Ok((root.ok_or_else(missing)?, self.path(SENT, operation)))
    }

    /// Renames the live directory, so that no new container can mount it.
    ///
    /// # Errors
    /// Fails if the operation is over or the data is missing.
    pub fn detach(&self, operation: u64) -> io::Result<()> {
        self.begin(operation)?;
        let outgoing = self.path(OUTGOING, operation);
        if outgoing.exists() { Ok(()) } else { rename(&self.live(), &outgoing) }
    }

    /// Undoes [`Self::detach`] and ends the operation. Returns the paths of the copies that were set aside.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn reattach(&self, operation: u64) -> io::Result<Vec<PathBuf>> {
        if self.is_finished(operation)? {
            return Ok(Vec::new());
        }

        // An operation that replaced an unfinished move also inherits its detached directory.
        let set_aside = match self.numbered(OUTGOING)?.pop() {
            Some(newest) if newest.operation <= operation => self.replace_live(&newest.path, operation)?,
            _ => Vec::new(),
        };

        self.finish(operation)?;
        Ok(set_aside)
    }

    /// Returns the directory that receives a copy, creating it if necessary. With `is_limited`, its files are counted for
    /// a project quota.
    ///
    /// # Errors
    /// Fails if the operation is over.
    pub fn incoming(&self, operation: u64, is_limited: bool) -> io::Result<PathBuf> {
        self.begin(operation)?;

        let path = self.path(INCOMING, operation);
        if self.path(COMPLETE, operation).exists() {
            if !path.exists() {
                return Err(io::Error::other("the copy is already installed"));
            }

            // The copy is about to change, so it must no longer count as complete.
            remove(&self.path(COMPLETE, operation))?;
            sync(&self.work())?;
        }

        create_private(&path)?;
        if is_limited {
            // The limit itself is set later, so that a volume that outgrew it elsewhere still arrives.
            project_quota::limit(&path, 0)?;
        }
        Ok(path)
    }

    /// Records that the incoming copy is complete and on disk.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn mark_complete(&self, operation: u64) -> io::Result<()> {
        File::create(self.path(COMPLETE, operation))?;
        sync(&self.work())
    }

    /// Makes the incoming copy the live one, and ends the operation. Returns the paths of the copies that were set aside.
    ///
    /// # Errors
    /// Fails if there is no complete copy.
    pub fn install(&self, operation: u64, generation: u64) -> io::Result<Vec<PathBuf>> {
        if self.is_finished(operation)? {
            return Ok(Vec::new());
        }
        if !self.path(COMPLETE, operation).exists() {
            return Err(io::Error::other("this node has no complete copy of the volume"));
        }

        let incoming = self.path(INCOMING, operation);
        let mut set_aside = self.set_aside_outgoing(operation)?;
        if incoming.exists() {
            set_aside.extend(self.replace_live(&incoming, operation)?);
        }
        self.mark(generation.max(operation))?;

        self.finish(operation)?;
        Ok(set_aside)
    }

    /// Ends an operation and deletes the copy that it was receiving.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn finish(&self, operation: u64) -> io::Result<()> {
        if !self.is_finished(operation)? {
            write_file(&self.work(), FINISHED, format!("{operation}\n").as_bytes())?;
        }

        for kind in [INCOMING, COMPLETE, SENT] {
            for path in self.paths_up_to(kind, operation)? {
                remove(&path)?;
            }
        }
        Ok(())
    }

    /// Sets all copies aside, because the operation made one on another node current. Returns their new paths.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn retire(&self, operation: u64) -> io::Result<Vec<PathBuf>> {
        if self.finished()? > operation {
            return Ok(Vec::new());
        }

        let mut set_aside = self.set_aside_outgoing(operation)?;
        set_aside.extend(self.set_aside(&self.live(), operation)?);
        for path in self.paths_up_to(INCOMING, operation)? {
            set_aside.extend(self.set_aside_as(&path, &format!("{operation}-unfinished"))?);
        }

        remove(&self.staging())?;
        remove(&self.replicated())?;
        remove(&self.work().join(ERASING))?;
        self.finish(operation)?;
        Ok(set_aside)
    }

    /// Returns whether this operation or a later one has finished on this node.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn is_finished(&self, operation: u64) -> io::Result<bool> {
        Ok(self.finished()? >= operation)
    }

    /// Makes another directory on the same file system the live one, and ends the operation. Returns the paths of the
    /// copies that were set aside.
    ///
    /// # Errors
    /// Fails if `source` is `None`, unless an earlier attempt has renamed it.
    pub fn adopt(&self, operation: u64, generation: u64, source: Option<&Path>) -> io::Result<Vec<PathBuf>> {
        if self.is_finished(operation)? {
            return Ok(Vec::new());
        }

        self.begin(operation)?;
        let mut set_aside = Vec::new();
        match source {
            Some(source) if source == self.live() => {}
            Some(source) => {
                set_aside.extend(self.set_aside(&self.live(), operation)?);
                self.mark_complete(operation)?;
                rename(source, &self.live())?;
            }
            // An earlier attempt has already renamed the source.
            None if self.path(COMPLETE, operation).exists() && self.live().exists() => {}
            None => return Err(io::Error::other("the directory to adopt no longer exists")),
        }

        self.mark(generation.max(operation))?;
        set_aside.extend(self.set_aside_outgoing(operation)?);
        self.finish(operation)?;
        Ok(set_aside)
    }

    /// Adds the incoming copy to the volume as the subdirectory `name`, and ends the operation. No pod may be running.
    ///
    /// # Errors
    /// Fails if there is no complete copy, or if the volume has no room for it.
    pub fn install_beside(
        &self,
        operation: u64,
        generation: u64,
        name: &str,
        is_limited: bool,
        job: &Job,
    ) -> io::Result<()> {
        if self.is_finished(operation)? {
            return Ok(());
        }
        if !self.path(COMPLETE, operation).exists() {
            return Err(io::Error::other("this node has no complete copy of the dump"));
        }

        if !self.live().exists() {
            self.create_live()?;
        }
        self.mark(generation.max(operation))?;
        if is_limited {
            // The next measurement sets the limit again.
            project_quota::limit(&self.live(), 0)?;
        }

        let target = self.live().join(name);
        if fs::symlink_metadata(&target).is_ok_and(|metadata| !metadata.is_dir()) {
            return Err(io::Error::other(format!("the volume has a file or symlink {name}; rename it")));
        }
        create_private(&target)?;

        // A rename cannot cross into the volume's project quota.
        let pass = Pass { root: &self.path(INCOMING, operation), manifest: &self.path(SENT, operation), is_last: true };
        transfer::copy(pass, &target, job)?;
        self.finish(operation)
    }

    /// Returns the directory that an operation has detached.
    #[must_use]
    pub fn outgoing(&self, operation: u64) -> PathBuf {
        self.path(OUTGOING, operation)
    }

    /// Renames a copy in the work directory that is about to be deleted, so that an interrupted deletion leaves nothing
    /// that passes for a complete copy. Returns the path to delete.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn withdraw(&self, copy: &Path) -> io::Result<PathBuf> {
        let erasing = self.work().join(ERASING);
        if copy.try_exists()? {
            remove(&erasing)?;
            rename(copy, &erasing)?;
        }
        Ok(erasing)
    }

    /// Returns all detached directories.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn detached(&self) -> io::Result<Vec<PathBuf>> {
        Ok(self.numbered(OUTGOING)?.into_iter().map(|copy| copy.path).collect())
    }

    /// Returns the claim that [`Self::note_claim`] stored.
    #[must_use]
    pub fn claim(&self) -> Option<String> {
        fs::read_to_string(self.work().join(CLAIM)).ok()
    }

    /// Stores the name of the volume's claim.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn note_claim(&self, claim: &str) -> io::Result<()> {
        if self.claim().as_deref() == Some(claim) {
            return Ok(());
        }

        create_private(&self.work())?;
        fs::write(self.work().join(CLAIM), claim)
    }

    /// Removes the small files about a deleted volume, unless this node still has a copy that is live or in transit.
    /// The name of the claim stays if a copy is set aside, because `mesh volume list` shows it for that copy.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn remove_markers(&self) -> io::Result<()> {
        let files = list(&self.work())?;
        if self.live().try_exists()? || files.iter().any(|path| path.is_dir()) {
            return Ok(());
        }

        let prefix = format!("{}.", self.handle);
        let is_copy = |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&prefix));
        if self.claim().is_none() || !list(&self.volumes.join(SET_ASIDE))?.iter().any(is_copy) {
            return remove(&self.work());
        }

        files.iter().filter(|path| !path.ends_with(CLAIM)).try_for_each(fs::remove_file)
    }

    fn create_live(&self) -> io::Result<()> {
        fs::create_dir(self.live())?;
        fs::set_permissions(self.live(), Permissions::from_mode(0o777))
    }

    /// Returns the directory with the volume's copies in transit and its markers.
    #[must_use]
    pub fn work(&self) -> PathBuf {
        self.volumes.join(WORK).join(&self.handle)
    }

    fn path(&self, kind: &str, operation: u64) -> PathBuf {
        self.work().join(format!("{kind}-{operation}"))
    }

    /// Returns the paths of one kind with their operations, oldest first.
    fn numbered(&self, kind: &str) -> io::Result<Vec<Numbered>> {
        let entries = match fs::read_dir(self.work()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };

        let prefix = format!("{kind}-");
        let mut numbered = Vec::new();
        for entry in entries {
            let name = entry?.file_name();
            let Some(digits) = name.to_str().and_then(|name| name.strip_prefix(&prefix)) else { continue };
            let Ok(operation) = digits.parse() else { continue };
            numbered.push(Numbered { operation, path: self.path(kind, operation) });
        }

        numbered.sort_by_key(|item| item.operation);
        Ok(numbered)
    }

    /// Returns the paths of one kind that belong to this operation or an earlier one, oldest first.
    fn paths_up_to(&self, kind: &str, operation: u64) -> io::Result<Vec<PathBuf>> {
        let numbered = self.numbered(kind)?.into_iter();
        Ok(numbered.filter(|item| item.operation <= operation).map(|item| item.path).collect())
    }

    /// Returns the number of the last operation that finished on this node, or 0.
    fn finished(&self) -> io::Result<u64> {
        let path = self.work().join(FINISHED);
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
            text => text?,
        };

        text.trim().parse().map_err(|_| io::Error::other(format!("{} is damaged; delete it", path.display())))
    }

    /// Checks that an operation is not over, and creates the work directory.
    fn begin(&self, operation: u64) -> io::Result<()> {
        if self.is_finished(operation)? {
            return Err(io::Error::other("this operation is already over"));
        }
        create_private(&self.work())
    }

    /// Renames `with` to the live directory. Returns the path to which the previous one was set aside, if there was
    /// one.
    fn replace_live(&self, with: &Path, operation: u64) -> io::Result<Vec<PathBuf>> {
        let set_aside = self.set_aside(&self.live(), operation)?;
        rename(with, &self.live())?;
        Ok(set_aside.into_iter().collect())
    }

    fn set_aside_outgoing(&self, operation: u64) -> io::Result<Vec<PathBuf>> {
        let mut set_aside = Vec::new();
        for path in self.paths_up_to(OUTGOING, operation)? {
            set_aside.extend(self.set_aside(&path, operation)?);
        }
        Ok(set_aside)
    }

    fn set_aside(&self, path: &Path, operation: u64) -> io::Result<Option<PathBuf>> {
        self.set_aside_as(path, &operation.to_string())
    }

    /// Moves a directory to `.set-aside/<handle>.<label>.<count>`, and returns that path. Returns `None` if there is no
    /// such directory.
    fn set_aside_as(&self, path: &Path, label: &str) -> io::Result<Option<PathBuf>> {
        if !path.exists() {
            return Ok(None);
        }

        let dir = self.volumes.join(SET_ASIDE);
        create_private(&dir)?;

        let mut names = (1_u32..).map(|count| dir.join(format!("{}.{label}.{count}", self.handle)));
        let to = names.find(|path| !path.exists()).ok_or(io::ErrorKind::AlreadyExists)?;
        rename(path, &to)?;
        Ok(Some(to))
    }
}

/// Returns the entries of a directory. A missing directory has none.
fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = host_fs::if_exists(fs::read_dir(dir))?.into_iter().flatten();
    entries.map(|entry| Ok(entry?.path())).collect()
}

/// Replaces a file in a private directory, atomically and durably.
fn write_file(dir: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    create_private(dir)?;
    atomic::write(&dir.join(name), content, 0o600)
}

/// Creates a directory and its missing parents, durably and for their owner only.
pub(crate) fn create_private(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent() else { return Ok(()) };
    if path.is_dir() {
        return Ok(());
    }

    create_private(parent)?;
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    sync(parent)
}

pub(crate) fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Renames durably.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to).map_err(|error| crate::context(error, format_args!("renaming {}", from.display())))?;

    for path in [to, from] {
        if let Some(parent) = path.parent() {
            sync(parent)?;
        }
    }
    Ok(())
}
