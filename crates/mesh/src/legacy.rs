//! Keeps the public names of release 0.1.0 working: flags, environment variables and settings.
//!
//! [`cli_common::legacy_json`] does the same for JSON fields.

pub(crate) mod log_filter;
pub(crate) mod settings;

use anyhow::{Result, bail};

/// Returns the value that was given under either spelling of a flag.
///
/// # Errors
/// Fails if both spellings were given with different values.
pub(crate) fn either<T: PartialEq>(current: (&str, Option<T>), legacy: (&str, Option<T>)) -> Result<Option<T>> {
    match (current.1, legacy.1) {
        (Some(new), Some(old)) if new != old => bail!(conflict(current.0, legacy.0)),
        (new, old) => Ok(new.or(old)),
    }
}

fn conflict(current: &str, legacy: &str) -> String {
    format!("{current} and its former name {legacy} have different values: remove {legacy}")
}

#[cfg(test)]
mod tests;
