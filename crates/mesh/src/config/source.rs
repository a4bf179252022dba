//! The places that settings come from: the file, the environment and flags.

use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use api_json::{Map, Value, json};
use serde_saphyr::UserMessageFormatter;

use super::position::{self, Position};
use crate::cli::NodeArgs;
use crate::legacy;

/// Maximum size of the configuration file, in bytes.
const FILE_LIMIT: u64 = 1 << 20;

/// The settings from one place, under their current names.
pub(super) struct Source {
    origin: Origin,
    pub(super) settings: Value,
}

enum Origin {
    File { path: PathBuf, text: String },
    Environment,
    Flags,
}

impl Source {
    /// Reads a configuration file.
    pub(super) fn file(path: &Path, defaults: &Value) -> Result<Self> {
        let in_file = || format!("configuration file {}", path.display());
        let text = read_text(path).with_context(in_file)?;

        let settings = match parse_yaml(&text).with_context(in_file)? {
            // A file without a document, such as one with only comments, sets nothing.
            Value::Null => json!({}),
            settings => settings,
        };
        ensure!(settings.is_object(), "{}: not a mapping of settings: write one `key: value` per line", in_file());

        Self { origin: Origin::File { path: path.to_owned(), text }, settings }.normalized(defaults)
    }

    /// Reads the `MESH_*` variables. Other software also sets such variables (Kubernetes does, for a Service named
    /// `mesh`), so this reads only those that name a setting.
    pub(super) fn environment(defaults: &Value) -> Result<Self> {
        let current = defaults.as_object().into_iter().flatten().map(|(name, default)| (name.as_str(), default));
        let former = legacy::settings::TOP_LEVEL.iter().map(|(name, ..)| (*name, &Value::Null));

        let mut settings = json!({});
        for (name, default) in current.chain(former) {
            let variable = variable(name);
            if let Ok(text) = std::env::var(&variable) {
                // Values are YAML, as in the file, except that string settings are taken literally.
                let value = if default.is_string() { Ok(Value::String(text)) } else { parse_yaml(&text) };
                settings[name] = value.with_context(|| variable)?;
            }
        }
        Self { origin: Origin::Environment, settings }.normalized(defaults)
    }

    /// Returns the settings that were given as flags.
    pub(super) fn flags(args: &NodeArgs) -> Result<Self> {
        let raft_dir =
            legacy::either(("--raft-dir", args.log_dir.as_ref()), ("--log-dir", args.legacy_log_dir.as_ref()))?;
        let given = json!({
            "dataDir": args.data_dir,
            "raftDir": raft_dir,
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

        // A null would override the value from the file or the environment.
        let settings = match given {
            Value::Object(given) => given.into_iter().filter(|(_, value)| !value.is_null()).collect::<Map>().into(),
            other => other,
        };
        Ok(Self { origin: Origin::Flags, settings })
    }

    fn normalized(mut self, defaults: &Value) -> Result<Self> {
        let label = if matches!(self.origin, Origin::Environment) { variable } else { str::to_owned };
        if let Err(error) = legacy::settings::translate(&mut self.settings, label) {
            return Err(match self.origin {
                Origin::File { .. } => anyhow!("{}: {}", self.describe(&error.path), error.message),
                _ => anyhow!(error.message),
            });
        }

        normalize_collections(&mut self.settings, defaults);
        Ok(self)
    }

    /// Returns the value that this source gives a setting. A number in `path` is an index into a list.
    pub(super) fn get(&self, path: &[String]) -> Option<&Value> {
        path.iter().try_fold(&self.settings, |value, key| match value.as_array() {
            Some(items) => items.get(key.parse::<usize>().ok()?),
            None => value.get(key.as_str()),
        })
    }

    /// Returns where a setting is written, if this source is a file.
    pub(super) fn position(&self, path: &[String]) -> Option<Position> {
        let Origin::File { text, .. } = &self.origin else { return None };
        position::find(text, path)
    }

    /// Names the place where the user can change a setting.
    pub(super) fn describe(&self, path: &[String]) -> String {
        match &self.origin {
            Origin::File { path: file, .. } => {
                let line = self.position(path).map(|position| format!(", line {}", position.line));
                format!("configuration file {}{}", file.display(), line.unwrap_or_default())
            }
            Origin::Environment => {
                let name = path.first().map_or("", String::as_str);
                let former = legacy::settings::former_name(name).map(variable);
                former.filter(|former| std::env::var_os(former).is_some()).unwrap_or_else(|| variable(name))
            }
            Origin::Flags => "command line".to_owned(),
        }
    }
}

/// Returns the environment variable for a setting: `dataDir` becomes `MESH_DATA_DIR`.
pub(super) fn variable(setting: &str) -> String {
    let mut name = "MESH_".to_owned();
    for letter in setting.chars() {
        if letter.is_ascii_uppercase() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}

fn read_text(path: &Path) -> Result<String> {
    let mut bytes = Vec::new();
    // One byte more than the limit shows that the file is too large.
    std::fs::File::open(path)?.take(FILE_LIMIT + 1).read_to_end(&mut bytes)?;
    ensure!(bytes.len() as u64 <= FILE_LIMIT, "larger than {FILE_LIMIT} bytes");

    Ok(api::encoding::decode(&bytes).map_err(anyhow::Error::msg)?.into_owned())
}

/// Parses one document. The error quotes no lines of the text, which can hold a token.
fn parse_yaml(text: &str) -> Result<Value> {
    serde_saphyr::from_str::<Option<Value>>(text).map(Option::unwrap_or_default).map_err(|error| {
        let message = error.without_snippet().render_with_formatter(&UserMessageFormatter);
        anyhow!("invalid YAML: {message}{}", syntax_hint(text).unwrap_or_default())
    })
}

/// Names a common cause of a syntax error that the parser's message does not reveal.
fn syntax_hint(text: &str) -> Option<String> {
    text.lines().zip(1..).find_map(|(line, number)| {
        let line = line.split('#').next().unwrap_or_default();
        if line.contains('\u{a0}') {
            return Some(format!("; replace the no-break space in line {number} with a space"));
        }

        let is_unquoted_ipv6 = line.contains(": [") && line.contains("]:") && !line.contains(['"', '\'']);
        is_unquoted_ipv6.then(|| format!("; put the IPv6 address in line {number} in quotes"))
    })
}

/// Turns a single value into a list where one is expected. Removes the mappings and lists whose entries are all
/// commented out, which YAML reads as null.
fn normalize_collections(settings: &mut Value, defaults: &Value) {
    let Some(settings) = settings.as_object_mut() else { return };

    for (name, default) in defaults.as_object().into_iter().flatten() {
        match settings.get_mut(name.as_str()) {
            Some(Value::Null) if default.is_object() || default.is_array() => drop(settings.remove(name.as_str())),
            Some(single) if default.is_array() && !single.is_array() && !single.is_object() => {
                *single = vec![std::mem::take(single)].into();
            }
            Some(section) => normalize_collections(section, default),
            None => {}
        }
    }
}
