//! Lets equal objects that were built separately share their memory.

use std::hash::BuildHasher;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use rustc_hash::FxBuildHasher;

use super::{Map, Shared};

const SLOTS: usize = 1024;

/// The last object with each hash. A collision only prevents sharing, and the table keeps no object alive.
static TABLE: [Mutex<Weak<Shared>>; SLOTS] = [const { Mutex::new(Weak::new()) }; SLOTS];

impl Map {
    /// Replaces the object with an equal one that was recently interned and still exists, if there is one.
    pub fn intern(&mut self) {
        let Some(own) = &self.0 else { return };
        let slot = &TABLE[FxBuildHasher.hash_one(&*self) as usize % SLOTS];
        let mut slot = slot.lock().unwrap_or_else(PoisonError::into_inner);
        match Self(slot.upgrade()) {
            known if known == *self => *self = known,
            _ => *slot = Arc::downgrade(own),
        }
    }
}
