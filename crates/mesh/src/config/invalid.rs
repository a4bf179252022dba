//! Describes an invalid setting in the terms of the configuration file, instead of those of Rust.

use actors::Config;
use api_json::Value;
use figment::Figment;
use figment::error::{Actual, Kind};
use figment::providers::Serialized;

use super::source::Source;
use super::unknown;

/// Maximum length of a value that is quoted in an error, in characters.
const SHOWN_LIMIT: usize = 100;

const TOKEN_PREFIXES: [&str; 2] = ["mesh1.", "meshboot1."];

const SOCKET_ADDRESS: &str = "use an IP address and a port, such as 0.0.0.0:7443 or \"[::]:7443\"";
const IP_ADDRESS: &str = "use an IP address such as 192.0.2.1, or a list such as [192.0.2.1, \"2001:db8::1\"]";
const CIDR: &str = "use a CIDR such as 10.42.0.0/16, or a list such as [10.42.0.0/16, \"fd00:42::/56\"]";

/// A setting that cannot be used.
#[derive(Debug)]
pub(super) struct Invalid {
    /// The keys and list indexes that lead to it.
    pub(super) path: Vec<String>,
    /// Names the setting, its value and the fix.
    pub(super) message: String,
}

impl Invalid {
    /// Describes a value of the right type. `setting` has dots between its keys.
    pub(super) fn value(setting: &str, value: &str, remedy: impl std::fmt::Display) -> Self {
        let path = setting.split('.').map(str::to_owned).collect();
        Self { path, message: format!("{setting}: {value} is not usable: {remedy}") }
    }

    /// Narrows the path to an entry of the setting's list or mapping.
    pub(super) fn at(mut self, entry: impl ToString) -> Self {
        self.path.push(entry.to_string());
        self
    }

    /// Describes the failure to decode `sources`.
    pub(super) fn of_decoding(error: figment::Error, sources: &[Source], defaults: &Value) -> Self {
        let mut path = error.path.clone();
        let mut kind = error.kind.clone();

        // Serde takes the entries of a list for the fields of a section, and then blames an entry.
        let first_index = path.iter().position(|key| key.parse::<usize>().is_ok());
        if let Some(end) = first_index
            && is_section(defaults, &path[..end])
            && !matches!(kind, Kind::UnknownField(..))
        {
            path.truncate(end);
            kind = Kind::InvalidType(Actual::Seq, "struct section".to_owned());
        }

        if let Kind::UnknownField(key, siblings) = &kind {
            let section = path.strip_suffix(std::slice::from_ref(key)).unwrap_or(&path);
            let advice = unknown::advice(section, key, siblings, defaults);
            // The value is left out, because it can be a token under a misspelled key.
            return Self { message: format!("unknown field `{}`: {advice}", abridge(&path.join("."))), path };
        }

        let source = sources.iter().rev().find(|source| source.get(&path).is_some());
        let value = source.and_then(|source| source.get(&path)).unwrap_or(&Value::Null);
        let shown = match source.and_then(|source| source.position(&path)?.scalar) {
            Some(written) if value.is_number() || value.is_boolean() => abridge(&written),
            _ => abridge(&value.to_string()),
        };

        let is_index = |key: &&str| key.parse::<usize>().is_ok();
        let setting = path.iter().map(String::as_str).filter(|key| !is_index(key)).collect::<Vec<_>>().join(".");
        let remedy = remedy(&kind, &setting, &shown);
        let message = match value {
            Value::Null => format!("{setting} has no value: {remedy}"),
            _ => format!("{setting}: {shown} is not usable: {remedy}"),
        };
        Self { path, message }
    }

    /// Returns the message after the place that the setting came from.
    pub(super) fn located(&self, sources: &[Source]) -> String {
        // An entry that no source has belongs to the setting around it.
        let prefixes = (1..=self.path.len()).rev().map(|length| &self.path[..length]);
        let mut setters = prefixes.filter_map(|path| sources.iter().rev().find(|source| source.get(path).is_some()));

        match setters.next() {
            Some(source) => format!("{}: {}", source.describe(&self.path), self.message),
            None => self.message.clone(),
        }
    }
}

/// Returns whether `path` leads to a mapping with fixed keys, unlike `labels`.
fn is_section(defaults: &Value, path: &[String]) -> bool {
    let default = path.iter().try_fold(defaults, |value, key| value.get(key.as_str()));
    default.and_then(Value::as_object).is_some_and(|fields| !fields.is_empty())
}

fn remedy(kind: &Kind, setting: &str, shown: &str) -> String {
    match kind {
        Kind::InvalidType(Actual::Bool(_) | Actual::Unsigned(_) | Actual::Signed(_) | Actual::Float(_), expected)
            if matches!(expected.as_str(), "a string" | "path string") =>
        {
            format!("put it in quotes, as \"{shown}\"")
        }
        Kind::InvalidType(_, expected) | Kind::InvalidValue(_, expected) | Kind::InvalidLength(_, expected) => {
            remedy_for_type(expected, setting)
        }
        Kind::UnknownVariant(_, names) => one_of(names),
        Kind::Message(message) => match message.as_str() {
            "invalid socket address syntax" => SOCKET_ADDRESS.to_owned(),
            // Addresses and CIDRs fail with the same message.
            "invalid IP address syntax" if setting.ends_with("Ranges") => CIDR.to_owned(),
            "invalid IP address syntax" => IP_ADDRESS.to_owned(),
            _ => message.clone(),
        },
        other => other.to_string(),
    }
}

/// Translates serde's description of a type.
fn remedy_for_type(expected: &str, setting: &str) -> String {
    let remedy = match expected {
        "u8" => "use a whole number from 0 to 255",
        "u16" => "use a whole number from 0 to 65535",
        "u32" => "use a whole number from 0 to 4294967295",
        "u64" | "usize" => "use a whole number of 0 or more, without a unit or quotes",
        "a boolean" => "use true or false, without quotes",
        "a string" => "use text, or \"\" for none",
        "path string" => "use a path",
        "a sequence" => "use a list such as [a, b]",
        "a map" => "use `key: value` pairs, such as {disk: ssd}",
        "socket address" => SOCKET_ADDRESS,
        "IP address" => IP_ADDRESS,
        "IPv4 or IPv6 network address" => CIDR,
        _ if expected.starts_with("tuple struct Pair") => "use two durations, such as [150ms, 300ms]",
        _ if expected.starts_with("struct ") => "this is a section; write its settings below it, indented",
        _ => return variants(setting).map_or_else(|| format!("use {expected}"), one_of),
    };
    remedy.to_owned()
}

/// Returns the allowed words if the setting is an enum. Serde reveals them only in the error for an unknown word.
fn variants(setting: &str) -> Option<&'static [&'static str]> {
    match Figment::from(Serialized::default(setting, "?")).extract::<Config>().err()?.kind {
        Kind::UnknownVariant(_, names) => Some(names),
        _ => None,
    }
}

fn one_of(names: &[&str]) -> String {
    // Only a join token can bar a node from voting.
    let names: Vec<&str> = names.iter().copied().filter(|name| *name != "barred").collect();
    format!("use one of {}", names.join(", "))
}

/// Cuts a text off at its length limit, or before the secret part of a token.
fn abridge(text: &str) -> String {
    let secrets = TOKEN_PREFIXES.iter().filter_map(|prefix| Some(text.find(prefix)? + prefix.len()));
    let limit = text.char_indices().nth(SHOWN_LIMIT).map(|(end, _)| end);

    match secrets.chain(limit).min() {
        Some(end) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}
