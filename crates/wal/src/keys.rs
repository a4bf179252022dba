//! The keys that encrypt the log and snapshots, and the salts from which per-file keys are derived.
//!
//! The caller provides the keys; each node has its own disk key. This module neither generates nor stores them. `Debug`
//! never prints a secret.

use std::collections::BTreeMap;
use std::fmt;

use ring::rand::{SecureRandom, SystemRandom};

/// Identifies a key in a [`KeyRing`]. Stored in plain text in every file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(pub u32);

impl fmt::Display for KeyId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// A 256-bit secret from which each file's key is derived.
#[derive(Clone, PartialEq, Eq)]
pub struct Key([u8; 32]);

impl Key {
    /// Wraps a secret.
    #[must_use]
    pub fn new(secret: [u8; 32]) -> Self {
        Self(secret)
    }

    pub(crate) fn secret(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Key(..)")
    }
}

/// The key for new files, and any keys that old files may need.
#[derive(Clone, Debug)]
pub struct KeyRing {
    active: KeyId,
    keys: BTreeMap<KeyId, Key>,
}

impl KeyRing {
    /// Creates a key ring with one key, which encrypts new files.
    #[must_use]
    pub fn new(active: KeyId, key: Key) -> Self {
        Self { active, keys: BTreeMap::from([(active, key)]) }
    }

    /// Adds a key that old files may be encrypted with.
    #[must_use]
    pub fn with_old(mut self, id: KeyId, key: Key) -> Self {
        // An old key with the active ID must not replace the active key.
        self.keys.entry(id).or_insert(key);
        self
    }

    /// Returns the key that encrypts new files.
    #[must_use]
    pub fn active(&self) -> (KeyId, &Key) {
        (self.active, &self.keys[&self.active])
    }

    /// Returns the key with this ID.
    #[must_use]
    pub fn get(&self, id: KeyId) -> Option<&Key> {
        self.keys.get(&id)
    }
}

/// A file's 32 random bytes. It must never repeat under one key.
pub type Salt = [u8; 32];

/// A source of salts: the system's generator in production, or a seeded one in simulations. If it returns `None`, no
/// file is created.
pub type Salts = Box<dyn FnMut() -> Option<Salt> + Send>;

/// Returns salts from the operating system's random number generator.
pub fn system_salts() -> Salts {
    let random = SystemRandom::new();
    Box::new(move || {
        let mut salt = [0; 32];
        random.fill(&mut salt).ok().map(|()| salt)
    })
}
