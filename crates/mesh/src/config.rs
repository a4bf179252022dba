//! Loads a node's settings. Defaults are overridden by the file, then by `MESH_*` variables, then by flags. Unknown
//! fields are rejected.

mod invalid;
mod position;
mod registration;
mod source;
#[cfg(test)]
mod tests;
mod unknown;

use std::io::ErrorKind;
use std::path::Path;

use actors::Config;
use anyhow::{Result, anyhow, bail};
use api_json::Value;
use cli_common::text::printable;
use figment::Figment;
use figment::providers::Serialized;
use node_base::data_dir::state::MachineState;

use self::invalid::Invalid;
use self::source::{Source, variable};
use crate::cli::NodeArgs;

/// The configuration file that is read if none is given.
const DEFAULT_FILE: &str = "/etc/mesh/config.yaml";

/// Loads and validates the settings for this command line.
pub(crate) fn load(args: &NodeArgs) -> Result<Config> {
    let defaults = api_json::to_value(Config::default())?;
    let mut sources = Vec::new();

    if let Some(path) = args.config.as_deref().or_else(|| find_default(Path::new(DEFAULT_FILE))) {
        sources.push(Source::file(path, &defaults)?);
        // A mistake in the file is reported even if a flag overrides it.
        decode(&sources, &defaults)?;
    }
    sources.push(Source::environment(&defaults)?);
    sources.push(Source::flags(args)?);

    let config = decode(&sources, &defaults)?;
    validate(&config, &sources)?;
    Ok(config)
}

/// Merges the sources over the defaults.
fn decode(sources: &[Source], defaults: &Value) -> Result<Config> {
    let mut figment = Figment::from(Serialized::defaults(defaults));
    for source in sources {
        figment = figment.merge(Serialized::defaults(&source.settings));
    }

    figment.extract().map_err(|error| anyhow!(Invalid::of_decoding(error, sources, defaults).located(sources)))
}

fn validate(config: &Config, sources: &[Source]) -> Result<()> {
    config
        .check()
        .map_err(|error| Invalid::value(error.field, &error.value, error.remedy))
        .and_then(|()| registration::check_taints(config))
        .map_err(|invalid| anyhow!(invalid.located(sources)))?;

    let problems = registration::problems(config);
    let Some(first) = problems.first() else { return Ok(()) };

    // A member may have joined with these settings under an earlier release. If an upgrade kept it from starting, the
    // cluster could lose its quorum. A member whose disk is missing fails later, with the more important message.
    if !matches!(MachineState::read(&config.data_dir), Ok(MachineState::Member | MachineState::DataMissing(_))) {
        bail!(first.located(sources));
    }
    for problem in problems {
        eprintln!("warning: {}", printable(&problem.located(sources)));
    }
    Ok(())
}

/// Returns the default file if there is one to read. A dangling symlink counts, because its disk may be mounted late.
fn find_default(path: &Path) -> Option<&Path> {
    match std::fs::File::open(path).map_err(|error| error.kind()) {
        // A file that only root can read configures root's node.
        Err(ErrorKind::PermissionDenied) if !nix::unistd::geteuid().is_root() => {
            eprintln!("warning: ignoring {}, which this user cannot read", path.display());
            None
        }
        Err(ErrorKind::NotFound) if !path.is_symlink() => {
            let misspelled = path.with_extension("yml");
            if misspelled.exists() {
                eprintln!("warning: ignoring {}; to use it, rename it to {}", misspelled.display(), path.display());
            }
            None
        }
        _ => Some(path),
    }
}

/// Returns the variables in this process's environment that name a setting.
pub(crate) fn variables_in_use() -> Result<Vec<String>> {
    let defaults = api_json::to_value(Config::default())?;
    let variables = defaults.as_object().into_iter().flatten().map(|(name, _)| variable(name));
    Ok(variables.filter(|variable| std::env::var_os(variable).is_some()).collect())
}
