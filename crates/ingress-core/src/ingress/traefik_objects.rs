//! Finds the Middlewares, ServersTransports and TLSOptions that annotations name.

use api::meta;
use api_json::Value;

use super::Environment;
use super::backends::BackendError;
use super::secrets::SecretError;
use super::values::ValueError;
use crate::options::InvalidPattern;
use crate::source::Name;

/// The API groups of Traefik's objects.
pub const GROUPS: [&str; 2] = ["traefik.io", "traefik.containo.us"];

/// Besides its own, a tenant may use the objects of these namespaces.
const SHARED_NAMESPACES: [&str; 3] = ["default", "kube-system", "traefik"];

/// The maximum length of a namespace's name.
const NAMESPACE_BYTES: usize = 63;

/// One of Traefik's kinds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Kind {
    pub(super) name: &'static str,
    pub(super) plural: &'static str,
}

/// Why an object cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum ObjectError {
    #[error("{1:?} is not supported (use a {0} object, NAMESPACE-NAME@kubernetescrd)")]
    OtherProvider(&'static str, String),
    #[error("{0} {1} does not exist")]
    Missing(&'static str, String),
    #[error("{0} {1} matches objects in several namespaces (rename one of them)")]
    Ambiguous(&'static str, String),
    #[error(
        "{0} {1} must be in the Ingress's namespace or in default, kube-system or traefik, unless an administrator \
         applies the Ingress"
    )]
    NotPermitted(&'static str, String),
    #[error("{kind} {}/{}: {error}", .name.namespace, .name.name)]
    Spec { kind: &'static str, name: Name, error: SpecError },
}

/// Why an object's spec cannot be honoured.
#[derive(Debug, thiserror::Error)]
pub(super) enum SpecError {
    #[error("{0} is not supported (install Traefik to use it)")]
    Unsupported(String),
    #[error("{0} must be {1}")]
    Expected(&'static str, &'static str),
    #[error("the Ingress uses more than {0} {1}")]
    Limit(usize, &'static str),
    #[error(transparent)]
    Backend(Box<BackendError>),
    // The message continues with every known field.
    #[error("{:.120}", .0.to_string())]
    Shape(#[from] serde_json::Error),
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error(transparent)]
    Pattern(#[from] InvalidPattern),
}

impl From<BackendError> for SpecError {
    fn from(error: BackendError) -> Self {
        Self::Backend(Box::new(error))
    }
}

pub(super) struct Object {
    kind: Kind,
    pub(super) name: Name,
    pub(super) spec: Value,
    is_restricted: bool,
}

impl Object {
    /// Returns the environment for the object's own references, which have the authority of its author.
    pub(super) fn environment<'a>(&'a self, outer: &Environment<'a>) -> Environment<'a> {
        Environment { namespace: &self.name.namespace, is_restricted: self.is_restricted, ..*outer }
    }

    pub(super) fn error(&self, error: impl Into<SpecError>) -> ObjectError {
        ObjectError::Spec { kind: self.kind.name, name: self.name.clone(), error: error.into() }
    }
}

/// Whether an Ingress may use a namespace's objects. A Middleware can hold credentials, which it sends to the backend.
fn is_permitted(environment: &Environment<'_>, namespace: &str) -> bool {
    !environment.is_restricted || is_near(environment, namespace)
}

fn is_near(environment: &Environment<'_>, namespace: &str) -> bool {
    namespace == environment.namespace || SHARED_NAMESPACES.contains(&namespace)
}

impl Kind {
    fn object(self, name: Name, object: &Value) -> Object {
        Object { kind: self, name, spec: object["spec"].clone(), is_restricted: auth::exposure::is_restricted(object) }
    }

    /// Returns the objects of all namespaces that have this name.
    pub(super) fn all_named(self, environment: &Environment<'_>, name: &str) -> Vec<Object> {
        let lists =
            GROUPS.map(|group| (environment.lookup)(&api::key::resource(group, self.plural)).unwrap_or_default());
        let objects = lists.iter().filter_map(Value::as_array).flatten().filter(|object| meta::name(object) == name);

        objects.map(|object| self.object(Name::new(meta::namespace(object), name), object)).collect()
    }

    pub(super) fn get(self, environment: &Environment<'_>, name: &Name) -> Result<Object, ObjectError> {
        let described = || format!("{}/{}", name.namespace, name.name);
        if !is_permitted(environment, &name.namespace) {
            return Err(ObjectError::NotPermitted(self.name, described()));
        }

        match GROUPS.iter().find_map(|group| environment.get(group, self.plural, name)) {
            Some(object) => Ok(self.object(name.clone(), &object)),
            None => Err(ObjectError::Missing(self.name, described())),
        }
    }

    /// Resolves `NAMESPACE-NAME@kubernetescrd`, in which both parts can contain hyphens.
    pub(super) fn resolve(self, environment: &Environment<'_>, reference: &str) -> Result<Object, ObjectError> {
        let Some(joined) = reference.strip_suffix("@kubernetescrd") else {
            return Err(ObjectError::OtherProvider(self.name, reference.to_owned()));
        };
        let hyphens = joined.match_indices('-').take_while(|(hyphen, _)| *hyphen <= NAMESPACE_BYTES);
        let names: Vec<Name> = hyphens.map(|(hyphen, _)| Name::new(&joined[..hyphen], &joined[hyphen + 1..])).collect();

        // A namespace with a similar name must not stand in for the Ingress's own, even while the object is missing.
        if let Some(name) = names.iter().rfind(|name| is_near(environment, &name.namespace)) {
            let object = self.get(environment, name);
            if object.is_ok() || name.namespace == environment.namespace || environment.is_restricted {
                return object;
            }
        }
        if environment.is_restricted {
            return Err(ObjectError::NotPermitted(self.name, joined.to_owned()));
        }

        let mut objects = names.iter().filter_map(|name| self.get(environment, name).ok());
        match (objects.next(), objects.next()) {
            (Some(object), None) => Ok(object),
            (Some(_), Some(_)) => Err(ObjectError::Ambiguous(self.name, joined.to_owned())),
            (None, _) => Err(ObjectError::Missing(self.name, joined.to_owned())),
        }
    }
}
