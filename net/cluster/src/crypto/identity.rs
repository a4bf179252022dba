//! A node's key and [`NodeId`], created once with its data directory. **Stable format.**
//!
//! They are stored in one atomically written file (mode 0600, in a directory with mode 0700). It holds a header line,
//! the ID, a checksum over ID and key, and the key as PKCS#8 PEM. The key comes from the operating system's random
//! number generator.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use host_fs::atomic::AtomicFile;
use rand::Rng;

use crate::NodeId;
use crate::crypto::key::{KeyError, KeyFingerprint, KeyPairP256, sha256};

/// Name of the file within the data directory.
pub const IDENTITY_FILE: &str = "node.identity";

/// First line of the file.
const HEADER: &str = "mesh node identity 1";

/// The header prefix that all versions share.
const ANY_VERSION: &str = "mesh node identity ";

/// Maximum file size in bytes. A real file has about 400.
const FILE_LIMIT: u64 = 4096;

/// This node's ID and key. `Debug` shows only the ID and the key's fingerprint.
#[derive(Debug)]
pub struct Identity {
    id: NodeId,
    key: KeyPairP256,
}

/// An error from loading or creating the identity. The messages name the file and the fix.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A file system operation failed.
    #[error("cannot {doing} {}", path.display())]
    Io {
        /// The operation.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file was not written by mesh.
    #[error("{} is not a mesh identity: restore the file from a copy, or choose another directory with --data-dir", path.display())]
    Foreign {
        /// The file.
        path: PathBuf,
    },
    /// The file was written by a newer version.
    #[error(
        "{} was written by a newer release of mesh: install the release that last ran here, or a newer one; \
         nothing was changed",
        path.display()
    )]
    Newer {
        /// The file.
        path: PathBuf,
    },
    /// The file is corrupt.
    #[error(
        "{} is damaged ({what}): restore it from a copy, or delete member.json in the data directory and run `mesh join --replace`, \
         which keeps the volumes",
        path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The part that is invalid.
        what: &'static str,
    },
    /// The file's permissions let other users read the key.
    #[error("{} is readable by other users (mode {mode:o}): run `chmod 600 {}`", path.display(), path.display())]
    Exposed {
        /// The file.
        path: PathBuf,
        /// The file's mode.
        mode: u32,
    },
    /// Key generation failed.
    #[error("cannot generate a key for {}", path.display())]
    Key {
        /// The identity file.
        path: PathBuf,
        /// The underlying error.
        source: KeyError,
    },
}

impl Identity {
    /// Loads the identity from a data directory. Creates the identity and the directory if they do not exist.
    ///
    /// # Errors
    /// Nothing is changed after an [`IdentityError`].
    pub fn load_or_create(dir: &Path, rng: &mut (impl Rng + ?Sized)) -> Result<Self, IdentityError> {
        match Self::load(dir)? {
            Some(identity) => Ok(identity),
            None => Self::create(dir, rng),
        }
    }

    /// Loads the identity from a data directory, or returns `None` if it has none.
    ///
    /// # Errors
    /// See [`IdentityError`].
    pub fn load(dir: &Path) -> Result<Option<Self>, IdentityError> {
        let path = dir.join(IDENTITY_FILE);
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(IdentityError::Io { doing: "read", path, source }),
        };

        let mode = file.metadata().map_err(io_error("read", &path))?.permissions().mode() & 0o777;
        let is_open_to_others = mode & 0o077 != 0;
        if is_open_to_others {
            return Err(IdentityError::Exposed { path, mode });
        }

        let mut text = Vec::new();
        file.take(FILE_LIMIT + 1).read_to_end(&mut text).map_err(io_error("read", &path))?;
        parse(&text, path).map(Some)
    }

    /// Creates an in-memory identity with a new key, for tests and trial joins.
    ///
    /// # Errors
    /// [`KeyError`] if key generation fails.
    pub fn ephemeral(rng: &mut (impl Rng + ?Sized)) -> Result<Self, KeyError> {
        // The upper 8 bits are the cell number, which is 0.
        Ok(Self { id: NodeId(rng.next_u64() >> 8), key: KeyPairP256::generate()? })
    }

    /// The node's id.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The node's key pair.
    pub fn key(&self) -> &KeyPairP256 {
        &self.key
    }

    /// Returns the hash of the public key, which the membership pins.
    pub fn fingerprint(&self) -> KeyFingerprint {
        self.key.fingerprint()
    }

    fn create(dir: &Path, rng: &mut (impl Rng + ?Sized)) -> Result<Self, IdentityError> {
        let path = dir.join(IDENTITY_FILE);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(io_error("create", dir))?;
        let identity = Self::ephemeral(rng).map_err(|source| IdentityError::Key { path: path.clone(), source })?;

        write_new(&path, &identity).map_err(io_error("write", &path))?;
        Ok(identity)
    }
}

fn io_error(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> IdentityError {
    let path = path.to_path_buf();
    move |source| IdentityError::Io { doing, path, source }
}

/// Never overwrites an identity, even if another process creates one at the same time.
fn write_new(path: &Path, identity: &Identity) -> io::Result<()> {
    // The random ID gives each of two concurrent processes its own temporary file.
    let temporary = path.with_file_name(format!(".{IDENTITY_FILE}.{}", identity.id));
    let mut file = AtomicFile::create_via(path, temporary, 0o600)?;
    file.write_all(format(identity).as_bytes())?;
    file.commit_new()
}

fn format(identity: &Identity) -> String {
    let check = checksum(identity.id, &identity.key);
    format!("{HEADER}\nid: {}\ncheck: {check}\n{}", identity.id, identity.key.to_pem())
}

/// Covers both ID and key, so that a corrupted ID is detected.
fn checksum(id: NodeId, key: &KeyPairP256) -> KeyFingerprint {
    KeyFingerprint(sha256(&[b"mesh node identity 1", &id.0.to_be_bytes(), &key.fingerprint().0]))
}

fn parse(text: &[u8], path: PathBuf) -> Result<Identity, IdentityError> {
    let Some(rest) = text.strip_prefix(HEADER.as_bytes()) else {
        let version = text.strip_prefix(ANY_VERSION.as_bytes()).and_then(|rest| rest.first());
        let newer = version.is_some_and(u8::is_ascii_digit);
        return Err(if newer { IdentityError::Newer { path } } else { IdentityError::Foreign { path } });
    };

    parse_body(rest).map_err(|what| IdentityError::Damaged { path, what })
}

/// Splits the line that starts with `prefix` from the text. Returns the line's value and the remaining text.
fn split_field<'a>(text: &'a str, prefix: &str) -> Option<(&'a str, &'a str)> {
    text.strip_prefix(prefix)?.split_once('\n')
}

/// Parses what follows the header. An error names the invalid part.
fn parse_body(rest: &[u8]) -> Result<Identity, &'static str> {
    if rest.len() as u64 > FILE_LIMIT {
        return Err("too long");
    }

    let text = std::str::from_utf8(rest).map_err(|_| "not text")?;
    let (id, rest) = split_field(text, "\nid: ").ok_or("no id")?;
    let (check, pem) = split_field(rest, "check: ").ok_or("no checksum")?;

    let id: NodeId = id.parse().map_err(|_| "id")?;
    let key = KeyPairP256::from_pem(pem).map_err(|_| "key")?;
    if checksum(id, &key).to_string() != check {
        return Err("checksum");
    }
    Ok(Identity { id, key })
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    fn made() -> (tempfile::TempDir, PathBuf, Identity) {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let identity = Identity::load_or_create(&data, &mut StdRng::seed_from_u64(1)).unwrap();
        (dir, data, identity)
    }

    #[test]
    fn is_created_once_and_reloaded() {
        let (_dir, data, first) = made();
        let again = Identity::load_or_create(&data, &mut StdRng::seed_from_u64(2)).unwrap();
        assert_eq!((again.id(), again.fingerprint()), (first.id(), first.fingerprint()));
        assert_eq!(first.id().0 >> 56, 0, "the cell must be 0");

        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&data), mode(&data.join(IDENTITY_FILE))), (0o700, 0o600));
        assert_eq!(fs::read_dir(&data).unwrap().count(), 1, "no temporary file remains");
    }

    #[test]
    fn second_creation_keeps_first_identity() {
        let (_dir, data, first) = made();
        assert!(matches!(
            Identity::create(&data, &mut StdRng::seed_from_u64(2)),
            Err(IdentityError::Io { doing: "write", .. })
        ));
        assert_eq!(Identity::load(&data).unwrap().unwrap().id(), first.id());
    }

    #[test]
    fn detects_any_corrupt_byte() {
        let (_dir, data, identity) = made();
        let path = data.join(IDENTITY_FILE);
        let text = fs::read(&path).unwrap();

        for index in 0..text.len() {
            let mut damaged = text.clone();
            damaged[index] ^= 2;
            match parse(&damaged, path.clone()) {
                Err(error) => assert!(error.to_string().contains(IDENTITY_FILE)),
                // The PEM framing may be parsed leniently, but the content must be unchanged.
                Ok(read) => {
                    assert_eq!(
                        (read.id(), read.fingerprint()),
                        (identity.id(), identity.fingerprint()),
                        "byte {index}"
                    );
                }
            }
            assert!(parse(&text[..index.min(text.len() - 2)], path.clone()).is_err(), "truncated at {index}");
        }
    }

    #[test]
    fn rejects_foreign_or_exposed_file_with_fix() {
        let (_dir, data, _) = made();
        let path = data.join(IDENTITY_FILE);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        let error = Identity::load(&data).unwrap_err().to_string();
        assert!(error.contains("chmod 600"), "{error}");

        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        fs::write(&path, "hello").unwrap();
        assert!(matches!(Identity::load(&data), Err(IdentityError::Foreign { .. })));

        fs::write(&path, "mesh node identity 2\n").unwrap();
        assert!(matches!(Identity::load(&data), Err(IdentityError::Newer { .. })));
    }

    #[test]
    fn debug_hides_the_key() {
        let (_dir, _, identity) = made();
        let shown = format!("{identity:?}");
        assert_eq!(shown, format!("Identity {{ id: {}, key: {:?} }}", identity.id(), identity.key()));
    }
}
