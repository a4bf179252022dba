//! Resolves a container's environment variables.
//!
//! See <https://kubernetes.io/docs/tasks/inject-data-application/define-environment-variable-container/>.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use api::gotext::quote;
use api_json::Value;
use api_views::{ConfigMap, Container, EnvFromSource, EnvVarSource, Pod, Secret};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use container_types::Environment;

use crate::event::PodEvent;
use crate::observed::{NodeInfo, Reference, References};
use crate::pod_spec::defaults;
use crate::text::expand;

mod downward;
pub mod file;
mod services;

pub use downward::{field, resource};
use file::EnvFiles;
pub use services::services;

/// The reason why an environment cannot be resolved yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnvError {
    /// A referenced object has not been fetched yet. Plan again once it has.
    #[error("waiting for {0}")]
    Waiting(String),
    /// A required ConfigMap or Secret does not exist.
    #[error("{kind} {} not found", quote(.name))]
    ObjectNotFound {
        /// `configmap` or `secret`.
        kind: &'static str,
        /// The object's name.
        name: String,
    },
    /// A ConfigMap or Secret lacks a required key.
    #[error("couldn't find key {key} in {kind} {object}")]
    KeyNotFound {
        /// The missing key.
        key: String,
        /// `ConfigMap` or `Secret`.
        kind: &'static str,
        /// The object, as `namespace/name`.
        object: String,
    },
    /// The downward API does not expose this field.
    #[error("unsupported fieldPath: {0}")]
    UnsupportedField(String),
    /// The downward API does not expose this resource.
    #[error("unsupported container resource : {0}")]
    UnsupportedResource(String),
    /// A `resourceFieldRef` names a container that the pod does not have.
    #[error("container {0} not found")]
    ContainerNotFound(String),
    /// A `fileKeyRef` names a volume that cannot be located.
    #[error("cannot find the volume {} referenced by FileKeyRef", quote(.0))]
    VolumeNotFound(String),
    /// An env file is missing or malformed. There are no details, because the malformed text may be next to a secret.
    #[error("couldn't parse env file")]
    UnreadableFile,
    /// An env file lacks a required key.
    #[error("environment variable key {} not found in file {}", quote(.key), quote(&.path.to_string_lossy()))]
    FileKeyNotFound {
        /// The missing key.
        key: String,
        /// The file's path on the host.
        path: PathBuf,
    },
}

/// The variables, and Events about those that were skipped.
pub type Resolved = (Environment, Vec<PodEvent>);

/// The inputs from which variables are resolved.
#[derive(Clone, Copy, Debug)]
pub struct Sources<'a> {
    /// The pod.
    pub pod: &'a Pod,
    /// The pod's IP addresses.
    pub pod_ips: &'a [IpAddr],
    /// The API objects that the pod references.
    pub references: &'a References,
    /// The node.
    pub node: &'a NodeInfo,
}

/// Resolves a container's variables from `envFrom`, then `env`, then Services. A later variable overrides an earlier
/// one, except that Service variables never override.
///
/// # Errors
/// Fails if a required reference is missing or has not been fetched yet.
pub fn resolve(sources: &Sources<'_>, files: &EnvFiles, container: &Container) -> Result<Resolved, EnvError> {
    let pod = sources.pod;
    let all_services = sources.references.services.as_ref().ok_or_else(|| EnvError::Waiting("services".to_owned()))?;
    let services = services(all_services, pod.metadata().namespace(), defaults::enable_service_links(pod));

    let mut events = Vec::new();
    let mut variables = Variables::default();
    for from in container.env_from() {
        let warning = import(sources, from, &mut variables)?;
        events.extend(warning);
    }

    for variable in container.env() {
        // The value is `None` for an optional reference that is missing, and the variable is then left out.
        let value = match variable.value_from_opt() {
            Some(from) if variable.value().is_empty() => match from.file_key_ref_opt() {
                Some(key_ref) => file::value(sources, files, key_ref)?,
                None => lookup(sources, container, from)?,
            },
            _ => {
                let value_of = |name: &str| variables.get(name).or_else(|| services.get(name).map(String::as_str));
                Some(expand(variable.value(), value_of))
            }
        };
        if let Some(value) = value {
            variables.set(variable.name(), value);
        }
    }

    for (name, value) in services {
        if variables.get(&name).is_none() {
            variables.set(&name, value);
        }
    }

    Ok((Environment(variables.0), events))
}

/// Names and values, in order of first definition.
#[derive(Default)]
struct Variables(Vec<(String, String)>);

impl Variables {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(existing, _)| existing == name).map(|(_, value)| value.as_str())
    }

    fn set(&mut self, name: &str, value: String) {
        match self.0.iter_mut().find(|(existing, _)| existing == name) {
            Some((_, old)) => *old = value,
            None => self.0.push((name.to_owned(), value)),
        }
    }
}

/// Imports all keys of a ConfigMap or Secret. Returns a warning if some keys are not valid variable names.
fn import(
    sources: &Sources<'_>,
    from: &EnvFromSource,
    variables: &mut Variables,
) -> Result<Option<PodEvent>, EnvError> {
    let (kind, object, data) = if let Some(object) = from.config_map_ref_opt() {
        ("configMap", object.name(), config_map_data(sources, object.name(), object.optional())?)
    } else if let Some(object) = from.secret_ref_opt() {
        ("secret", object.name(), secret_data(sources, object.name(), object.optional())?)
    } else {
        return Ok(None);
    };

    let mut invalid_names = Vec::new();
    for (key, value) in data {
        let name = format!("{}{key}", from.prefix());
        if api::names::env_var(&name).is_empty() {
            variables.set(&name, value);
        } else {
            invalid_names.push(name);
        }
    }
    if invalid_names.is_empty() {
        return Ok(None);
    }

    let message = format!(
        "Keys [{}] from the EnvFrom {kind} {}/{} were skipped since they are considered invalid environment variable \
         names.",
        invalid_names.join(", "),
        sources.pod.metadata().namespace(),
        object
    );
    Ok(Some(PodEvent::warning("InvalidEnvironmentVariableNames", message)))
}

/// Returns the value of a `valueFrom`, or `None` if it is optional and missing.
fn lookup(sources: &Sources<'_>, container: &Container, from: &EnvVarSource) -> Result<Option<String>, EnvError> {
    if let Some(field_ref) = from.field_ref_opt() {
        return field(sources, field_ref.field_path()).map(Some);
    }
    if let Some(resource_ref) = from.resource_field_ref_opt() {
        return resource(sources, container, resource_ref).map(Some);
    }
    if let Some(selector) = from.config_map_key_ref_opt() {
        let key_ref =
            KeyRef { kind: "ConfigMap", object: selector.name(), key: selector.key(), optional: selector.optional() };
        return select_key(sources, &key_ref, config_map_data(sources, key_ref.object, key_ref.optional)?);
    }
    if let Some(selector) = from.secret_key_ref_opt() {
        let key_ref =
            KeyRef { kind: "Secret", object: selector.name(), key: selector.key(), optional: selector.optional() };
        return select_key(sources, &key_ref, secret_data(sources, key_ref.object, key_ref.optional)?);
    }

    Ok(Some(String::new()))
}

/// The values of a ConfigMap or Secret, by key. An optional object that is missing has none.
type Data = BTreeMap<String, String>;

/// A reference to a key of a ConfigMap or Secret.
struct KeyRef<'a> {
    kind: &'static str,
    object: &'a str,
    key: &'a str,
    optional: bool,
}

fn select_key(sources: &Sources<'_>, key_ref: &KeyRef<'_>, mut data: Data) -> Result<Option<String>, EnvError> {
    let value = data.remove(key_ref.key);
    if value.is_none() && !key_ref.optional {
        let object = format!("{}/{}", sources.pod.metadata().namespace(), key_ref.object);
        return Err(EnvError::KeyNotFound { key: key_ref.key.to_owned(), kind: key_ref.kind, object });
    }

    Ok(value)
}

fn config_map_data(sources: &Sources<'_>, name: &str, optional: bool) -> Result<Data, EnvError> {
    let reference = sources.references.config_map(name);
    let Some(object) = referenced_object(reference, "configmap", name, optional)? else { return Ok(Data::new()) };

    let entries = ConfigMap::of(object).data().iter();
    Ok(entries.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect())
}

fn secret_data(sources: &Sources<'_>, name: &str, optional: bool) -> Result<Data, EnvError> {
    let reference = sources.references.secret(name);
    let Some(object) = referenced_object(reference, "secret", name, optional)? else { return Ok(Data::new()) };

    let mut data = Data::new();
    for (key, value) in Secret::of(object).data() {
        if let Some(encoded) = value.as_str()
            && let Ok(bytes) = STANDARD.decode(encoded)
        {
            data.insert(key.clone(), String::from_utf8_lossy(&bytes).into_owned());
        }
    }

    Ok(data)
}

/// Returns the referenced object, or `None` if it is optional and missing.
fn referenced_object<'a>(
    reference: &'a Reference,
    kind: &'static str,
    name: &str,
    optional: bool,
) -> Result<Option<&'a Value>, EnvError> {
    match reference {
        Reference::Found(object) => Ok(Some(object)),
        Reference::Unknown => Err(EnvError::Waiting(format!("{kind} {}", quote(name)))),
        Reference::Missing if optional => Ok(None),
        Reference::Missing => Err(EnvError::ObjectNotFound { kind, name: name.to_owned() }),
    }
}

#[cfg(test)]
mod tests;
