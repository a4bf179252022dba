//! Loads a node's settings. Defaults are overridden by the file, then by `MESH_*` variables, then by flags. Unknown
//! fields are rejected.

use std::io::ErrorKind;
use std::path::Path;

use actors::Config;
use anyhow::{Context, Result, anyhow};
use api_json::{Map, Value, json};
use figment::Figment;
use figment::providers::Serialized;

use crate::cli::NodeArgs;
use crate::legacy;

/// The configuration file that is read if none is given.
const DEFAULT_FILE: &str = "/etc/mesh/config.yaml";

/// Maximum size of the configuration file, in bytes.
const FILE_LIMIT: u64 = 1 << 20;

/// Maximum length of a value that is quoted in an error, in bytes.
const SHOWN_LIMIT: usize = 200;

/// Loads and validates the settings for this command line.
pub(crate) fn load(args: &NodeArgs) -> Result<Config> {
    let defaults = api_json::to_value(Config::default())?;
    let mut figment = Figment::from(Serialized::defaults(&defaults));

    if let Some(path) = args.config.as_deref().or_else(|| find_default(Path::new(DEFAULT_FILE))) {
        let mut file = read(path).with_context(|| format!("configuration file {}", path.display()))?;
        drop_empty_sections(&mut file, &defaults);
        known_fields(&file).with_context(|| format!("configuration file {}", path.display()))?;
        figment = figment.merge(Serialized::defaults(file));
    }

    // Other software also sets `MESH_*` variables (Kubernetes does, for a Service named `mesh`), so read only those
    // that name a setting.
    let current = defaults.as_object().into_iter().flatten().map(|(name, default)| (name.as_str(), default));
    let former = legacy::settings::TOP_LEVEL.iter().map(|(name, ..)| (*name, &Value::Null));
    let mut environment = json!({});
    for (name, default) in current.chain(former) {
        let variable = variable(name);
        if let Ok(text) = std::env::var(&variable) {
            // Values are YAML, as in the file, except that string settings are taken literally.
            let value = if default.is_string() { Ok(Value::String(text)) } else { serde_saphyr::from_str(&text) };
            environment[name] = value.with_context(|| variable)?;
        }
    }
    legacy::settings::translate(&mut environment, variable)?;

    let figment = figment.merge(Serialized::defaults(environment)).merge(Serialized::defaults(flags(args)?));
    let config: Config = figment.extract().map_err(|error| describe_error(&figment, &error))?;
    config.check()?;
    Ok(config)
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

/// Removes the mappings and lists whose entries are all commented out, which YAML reads as null.
fn drop_empty_sections(settings: &mut Value, defaults: &Value) {
    let Some(settings) = settings.as_object_mut() else { return };

    for (name, default) in defaults.as_object().into_iter().flatten() {
        match settings.get_mut(name.as_str()) {
            Some(Value::Null) if default.is_object() || default.is_array() => drop(settings.remove(name.as_str())),
            Some(section) => drop_empty_sections(section, default),
            None => {}
        }
    }
}

fn read(path: &Path) -> Result<Value> {
    use std::io::Read;

    let mut bytes = Vec::new();
    // One byte more than the limit shows that the file is too large.
    std::fs::File::open(path)?.take(FILE_LIMIT + 1).read_to_end(&mut bytes)?;
    anyhow::ensure!(bytes.len() as u64 <= FILE_LIMIT, "larger than {FILE_LIMIT} bytes");
    let text = api::encoding::decode(&bytes).map_err(anyhow::Error::msg)?;

    // A file without a document, such as one with only comments, sets nothing.
    let Some(mut value) = serde_saphyr::from_str::<Option<Value>>(&text)? else { return Ok(json!({})) };
    anyhow::ensure!(value.is_object(), "not a mapping of settings");
    legacy::settings::translate(&mut value, str::to_owned)?;
    Ok(value)
}

/// Decodes the file on its own, so that its errors can be reported with the file's name.
fn known_fields(file: &Value) -> Result<()> {
    let figment = Figment::from(Serialized::defaults(Config::default())).merge(Serialized::defaults(file));
    figment.extract::<Config>().map(drop).map_err(|error| describe_error(&figment, &error))
}

/// Formats a decoding error with the setting's name and value.
fn describe_error(figment: &Figment, error: &figment::Error) -> anyhow::Error {
    let path = error.path.join(".");
    match figment.find_value(&path).ok().and_then(|value| serde_json::to_string(&value).ok()) {
        Some(value) if !path.is_empty() && value.len() <= SHOWN_LIMIT => anyhow!("{path}: {value}: {}", error.kind),
        _ => anyhow!("{}", error.kind),
    }
}

/// Returns the environment variable for a setting: `dataDir` becomes `MESH_DATA_DIR`.
fn variable(setting: &str) -> String {
    let mut name = "MESH_".to_owned();
    for letter in setting.chars() {
        if letter.is_ascii_uppercase() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}

/// Returns the variables in this process's environment that name a setting.
pub(crate) fn variables_in_use() -> Result<Vec<String>> {
    let defaults = api_json::to_value(Config::default())?;
    let variables = defaults.as_object().into_iter().flatten().map(|(name, _)| variable(name));
    Ok(variables.filter(|variable| std::env::var_os(variable).is_some()).collect())
}

/// Returns the settings that were given as flags.
fn flags(args: &NodeArgs) -> Result<Value> {
    let given = json!({
        "dataDir": args.data_dir,
        "raftDir": legacy::either(("--raft-dir", args.log_dir.as_ref()), ("--log-dir", args.legacy_log_dir.as_ref()))?,
        "name": args.name,
        "listen": args.listen,
        "apiListen": args.api_listen,
        "tlsSans": if args.tls_san.is_empty() { Value::Null } else { json!(args.tls_san) },
        "podsListen": args.pods_listen,
        "stateDir": args.state_dir,
        "pods": args.no_pods.then_some(false),
        "containerd": args.containerd_socket.as_ref().map(|socket| json!({ "socket": socket })),
        "advertise": if args.advertise.is_empty() { Value::Null } else { json!(args.advertise) },
        "zone": args.zone,
        "metered": args.metered.then_some(true),
        "voter": args.voter,
        "cloudProvider": args.cloud_provider,
        "providerId": args.provider_id,
        "chaosHooks": args.chaos_hooks,
    });

    let Value::Object(given) = given else { return Ok(given) };

    // A null would override the value from the file or the environment.
    Ok(Value::Object(given.into_iter().filter(|(_, value)| !value.is_null()).collect::<Map>()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load_with(file: &str, args: NodeArgs) -> Result<Config> {
        let mut loaded = None;
        // The jail's lock keeps out other tests that set `MESH_*` variables.
        #[allow(clippy::result_large_err, reason = "the error type belongs to figment")]
        figment::Jail::expect_with(|jail| {
            jail.create_file("mesh.yaml", file)?;
            loaded = Some(load(&NodeArgs { config: Some("mesh.yaml".into()), ..args }));
            Ok(())
        });
        loaded.unwrap()
    }

    fn check_error(file: &str, part: &str) {
        let error = crate::telemetry::chain(&load_with(file, NodeArgs::default()).unwrap_err());
        assert!(error.contains(part), "{part:?} is missing in {error:?}");
    }

    #[test]
    fn flags_override_file_and_file_overrides_defaults() {
        let args = NodeArgs { name: Some("flag".into()), ..NodeArgs::default() };
        let config = load_with("name: file\nzone: z1\nconsensus:\n  cache_bytes: 1024\n", args).unwrap();
        assert_eq!((config.name.as_str(), config.zone.as_str(), config.consensus.cache_bytes), ("flag", "z1", 1024));
        assert_eq!(config.api_listen.port(), 6443);
    }

    #[test]
    fn comments_set_nothing() {
        let defaults = api_json::to_value(Config::default()).unwrap();
        let sections = "labels:\n  # disk: ssd\ntlsSans:\n  # - a.test\ncontainerd:\n  registriesFiles:\n";

        for file in ["", "# name: n1", "\u{feff}# name: n1\r\n\r\n", "---\n# name: n1\n", sections] {
            let config = load_with(file, NodeArgs::default()).expect(file);
            assert_eq!(api_json::to_value(config).unwrap(), defaults, "{file:?}");
        }
    }

    #[test]
    fn default_file_is_optional_unless_it_is_a_dangling_link() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.yaml");
        assert_eq!(find_default(&path), None);

        std::os::unix::fs::symlink("unmounted", &path).unwrap();
        assert_eq!(find_default(&path), Some(&*path));
    }

    #[test]
    fn errors_name_the_invalid_setting() {
        check_error("nmae: n1\n", "nmae: \"n1\": unknown field");
        check_error("listen: nowhere\n", "nowhere");
        check_error("maxVoters: 4\n", "maxVoters: 4");
        check_error("- a\n", "not a mapping");
        check_error("a: [\n", "mesh.yaml");
        let missing = NodeArgs { config: Some("/does/not/exist.yaml".into()), ..NodeArgs::default() };
        assert!(crate::telemetry::chain(&load(&missing).unwrap_err()).contains("/does/not/exist.yaml"));
    }

    #[test]
    #[allow(clippy::result_large_err, reason = "the error type belongs to figment")]
    fn reads_settings_from_variables_and_ignores_unrelated_ones() {
        figment::Jail::expect_with(|jail| {
            jail.set_env("MESH_DATA_DIR", "/somewhere");
            jail.set_env("MESH_SERVICE_HOST", "10.43.0.9");
            jail.set_env("MESH_POD_RANGES", "[10.9.0.0/16]");
            let config = load(&NodeArgs::default()).expect("valid settings");
            assert_eq!((config.data_dir.as_path(), config.pod_ranges.len()), (Path::new("/somewhere"), 1));
            assert_eq!(config.pod_ranges[0].to_string(), "10.9.0.0/16");
            Ok(())
        });
    }
}
