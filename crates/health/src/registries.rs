//! Checks the node's `registries.yaml`.

use node_base::config::Config;
use node_base::handles::problems::Problem;

const CHECK: &str = "registries";

const FIX: &str = "correct the file (see docs/install/registries.md); no restart is needed";

/// Returns a problem if the registry settings are invalid or have warnings. Reads them on the calling thread, because
/// the file is small and rarely exists.
pub(crate) fn check(config: &Config) -> Option<Problem> {
    if !config.pods {
        return None;
    }

    let warnings = match config.containerd.registry_sources().check() {
        Ok(warnings) => warnings,
        Err(error) => return Some(Problem::fail(CHECK, format!("images cannot be pulled: {error}"), FIX)),
    };

    match warnings.as_slice() {
        [] => None,
        [only] => Some(Problem::warn(CHECK, only, FIX)),
        [first, rest @ ..] => Some(Problem::warn(CHECK, format!("{first} (and {} more)", rest.len()), FIX)),
    }
}
