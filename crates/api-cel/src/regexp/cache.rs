//! Caches of compiled patterns: one for each budget, and one for the process.
//!
//! A budget pays for compiling a pattern even if the process has it cached. Otherwise the same request could pass on one node
//! and fail on another.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use regex::Regex;

use super::{SIZE_MAX, Translation, translate};
use crate::meter::{Meter, Outcome};

/// Limits on the number of cached patterns and on their total estimated size. A full cache is cleared.
const COUNT_MAX: usize = 256;
const BYTES_MAX: u64 = 32 << 20;

static SHARED: Mutex<Cache> = Mutex::new(Cache { patterns: BTreeMap::new(), bytes: 0 });

#[derive(Debug)]
pub(crate) struct Compiled {
    pub(crate) regex: Regex,
    size: u64,
    states: u64,
    compile_cost: u64,
}

impl Compiled {
    /// Cost units of a search in the worst case. Upstream guesses the number of states from the length of the pattern.
    pub(crate) fn search_cost(&self, text_bytes: usize) -> u64 {
        (text_bytes as u64 / 10 + 1).saturating_mul(self.states / 4 + 1)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Cache {
    patterns: BTreeMap<Box<str>, Arc<Compiled>>,
    bytes: u64,
}

fn shared() -> MutexGuard<'static, Cache> {
    SHARED.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Cache {
    /// Returns a compiled pattern from this cache, from the process-wide one, or by compiling it. A hit in the
    /// process-wide cache is charged like compiling, so that the charge does not depend on other requests.
    pub(crate) fn get_or_compile(&mut self, meter: &Meter<'_>, pattern: &str) -> Outcome<Arc<Compiled>> {
        meter.charge(pattern.len() as u64 / 64)?;
        if let Some(compiled) = self.patterns.get(pattern) {
            return Ok(compiled.clone());
        }

        meter.charge(10 + 4 * pattern.len() as u64)?;
        // The lock is released here, so that compiling does not block other requests.
        let cached = shared().patterns.get(pattern).cloned();
        let compiled = match cached {
            Some(compiled) => meter.charge(compiled.compile_cost).map(|()| compiled)?,
            None => {
                let translation = translate(pattern, false, SIZE_MAX)?;
                let Translation { size, states, compile_cost, .. } = translation;
                meter.charge(compile_cost)?;
                let compiled = Arc::new(Compiled { regex: translation.build()?, size, states, compile_cost });
                shared().insert(pattern, &compiled);
                compiled
            }
        };

        self.insert(pattern, &compiled);
        Ok(compiled)
    }

    /// Adds a pattern. A full cache is emptied first.
    fn insert(&mut self, pattern: &str, compiled: &Arc<Compiled>) {
        if self.patterns.len() >= COUNT_MAX || self.bytes + compiled.size > BYTES_MAX {
            *self = Self::default();
        }

        self.bytes += compiled.size;
        self.patterns.insert(pattern.into(), compiled.clone());
    }
}
