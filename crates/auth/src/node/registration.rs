//! Checks the labels and taints that a node registers itself with. The API server would reject its whole Node for one
//! bad entry.

use api::names::{label_value, qualified_name};
use api_json::{Value, json};

use super::restriction::is_forbidden;

const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

/// Why a node cannot register with a label or taint. The message includes the fix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegistrationError {
    /// The key is not a qualified name.
    #[error(
        "a key has up to 63 letters, digits, '-', '_' and '.', starts and ends with a letter or digit, and may follow \
         a prefix such as example.com/"
    )]
    Key,
    /// The value is not a label value.
    #[error("a value has up to 63 letters, digits, '-', '_' and '.', and starts and ends with a letter or digit")]
    Value,
    /// NodeRestriction reserves the label for administrators.
    #[error("a node may not give itself this label; remove it here, and set it with `kubectl label node`")]
    Reserved,
    /// A taint's effect is missing or unknown.
    #[error("write KEY=VALUE:EFFECT or KEY:EFFECT, with the effect NoSchedule, PreferNoSchedule or NoExecute")]
    Effect,
}

/// A taint in a node's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Taint<'a> {
    key: &'a str,
    value: &'a str,
    effect: &'a str,
}

impl<'a> Taint<'a> {
    /// Parses the syntax of `kubectl taint`: `KEY[=VALUE]:EFFECT`.
    ///
    /// # Errors
    /// Names the invalid part.
    pub fn parse(text: &'a str) -> Result<Self, RegistrationError> {
        let parts = text.rsplit_once(':').filter(|(_, effect)| EFFECTS.contains(effect));
        let (pair, effect) = parts.ok_or(RegistrationError::Effect)?;
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));

        check_syntax(key, value)?;
        Ok(Self { key, value, effect })
    }

    /// Returns whether a Node cannot have both taints.
    pub fn conflicts_with(self, other: Self) -> bool {
        self.key == other.key && self.effect == other.effect
    }

    /// Returns the entry for a Node's `spec.taints`.
    pub fn to_value(self) -> Value {
        let mut taint = json!({ "key": self.key, "effect": self.effect });
        if !self.value.is_empty() {
            taint["value"] = self.value.into();
        }
        taint
    }
}

/// Checks that a node may set this label on its own Node.
///
/// # Errors
/// Says why the API server would reject it.
pub fn check_label(key: &str, value: &str) -> Result<(), RegistrationError> {
    check_syntax(key, value)?;
    if is_forbidden(key) { Err(RegistrationError::Reserved) } else { Ok(()) }
}

fn check_syntax(key: &str, value: &str) -> Result<(), RegistrationError> {
    if !qualified_name(key).is_empty() {
        return Err(RegistrationError::Key);
    }
    if !label_value(value).is_empty() {
        return Err(RegistrationError::Value);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use api::kinds::node::BACKUP_TARGET;

    use super::*;

    #[test]
    fn label_must_be_valid_and_not_reserved() {
        let cases = [
            ("disk", "ssd", None),
            ("example.com/disk", "", None),
            ("topology.kubernetes.io/region", "eu", None),
            ("node.kubernetes.io/pool", "a", None),
            ("my disk", "ssd", Some(RegistrationError::Key)),
            ("disk=ssd", "", Some(RegistrationError::Key)),
            ("room", "living room", Some(RegistrationError::Value)),
            ("node-role.kubernetes.io/worker", "true", Some(RegistrationError::Reserved)),
            (BACKUP_TARGET, "true", Some(RegistrationError::Reserved)),
        ];
        for (key, value, expected) in cases {
            assert_eq!(check_label(key, value).err(), expected, "{key}={value}");
        }
    }

    #[test]
    fn parses_taints_as_kubectl_does() {
        let cases = [
            ("a.test/b=c:NoSchedule", Ok(json!({ "key": "a.test/b", "value": "c", "effect": "NoSchedule" }))),
            ("a:NoExecute", Ok(json!({ "key": "a", "effect": "NoExecute" }))),
            ("a=:PreferNoSchedule", Ok(json!({ "key": "a", "effect": "PreferNoSchedule" }))),
            ("a=b", Err(RegistrationError::Effect)),
            ("a=b:noschedule", Err(RegistrationError::Effect)),
            (":NoSchedule", Err(RegistrationError::Key)),
            ("a:b:NoSchedule", Err(RegistrationError::Key)),
            ("a=b=c:NoSchedule", Err(RegistrationError::Value)),
        ];
        for (text, expected) in cases {
            assert_eq!(Taint::parse(text).map(Taint::to_value), expected, "{text}");
        }
    }
}
