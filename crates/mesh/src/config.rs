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
use node_base::config::join::SecretText;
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

    let mut config = decode(&sources, &defaults)?;
    validate_join(&mut config, &sources)?;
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

/// Rejects unusable join settings on a new machine. A member starts without them, because operators scrub the token.
fn validate_join(config: &mut Config, sources: &[Source]) -> Result<()> {
    let is_in_file = sources.iter().any(|source| source.position(&["joinToken".to_owned()]).is_some());

    let invalid = match config.check_join() {
        Err(error) => Invalid::value(error.field, &error.value, error.remedy),
        // With a template whose variables were not set, every machine would create a cluster of its own.
        Ok(()) if is_in_file && config.parse_join_token()?.is_none() => Invalid::value(
            "joinToken",
            "an empty value",
            "fill it in, or remove it to create a cluster on this machine",
        ),
        Ok(()) => return Ok(()),
    };

    let problem = invalid.located(sources);
    if !is_member(config) {
        bail!(problem);
    }

    eprintln!("warning: {}", printable(&problem));
    eprintln!("This machine is already a member, so it starts without joinToken and joinAddresses.");
    config.join_token = SecretText::default();
    config.join_addresses.clear();
    Ok(())
}

/// A member whose disk is missing counts too. It fails later, with the more important message.
fn is_member(config: &Config) -> bool {
    matches!(MachineState::read(&config.data_dir), Ok(MachineState::Member | MachineState::DataMissing(_)))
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
    // cluster could lose its quorum.
    if !is_member(config) {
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
