//! Traefik's TLSOptions. Mesh applies none, so one that requires client certificates blocks the hosts.

use super::Environment;
use super::annotations::Annotations;
use super::traefik_objects::{Kind, Object, ObjectError, SpecError};
use crate::source::Dialect;

const ANNOTATION: &str = "traefik.ingress.kubernetes.io/router.tls.options";
const TLS_OPTION: Kind = Kind { name: "TLSOption", plural: "tlsoptions" };

/// Traefik applies the object with this name to every route that names no other.
const DEFAULT: &str = "default";

/// The fields that any client can satisfy.
const HARMLESS: &[&str] = &[
    "minVersion",
    "maxVersion",
    "cipherSuites",
    "curvePreferences",
    "sniStrict",
    "alpnProtocols",
    "disableSessionTickets",
    "preferServerCipherSuites",
];

/// Checks the TLSOption that the Ingress names, or else the default ones, and reports those that Mesh cannot honour.
pub(super) fn read(annotations: &mut Annotations<'_>, environment: &Environment<'_>) {
    if let Some(reference) = annotations.text(ANNOTATION).filter(|reference| *reference != DEFAULT) {
        match TLS_OPTION.resolve(environment, reference).and_then(|object| check(&object)) {
            Ok(()) => {
                annotations.ignored(ANNOTATION, "Mesh applies no TLSOption, and offers TLS 1.2 and 1.3".to_owned())
            }
            Err(error) => annotations.unusable(ANNOTATION, error),
        }
        return;
    }
    if environment.dialect == Dialect::Nginx {
        return;
    }

    match TLS_OPTION.all_named(environment, DEFAULT).iter().try_for_each(check) {
        Ok(()) => {}
        Err(error) if environment.dialect == Dialect::Traefik => annotations.unusable(ANNOTATION, error),
        // The object may be meant only for a Traefik that runs beside Mesh's own class.
        Err(error) => annotations.ignored(ANNOTATION, error.to_string()),
    }
}

fn check(object: &Object) -> Result<(), ObjectError> {
    let mut fields = object.spec.as_object().into_iter().flat_map(|spec| spec.keys());

    match fields.find(|field| !HARMLESS.contains(&field.as_str())) {
        Some(field) => Err(object.error(SpecError::Unsupported(field.clone()))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;
    use crate::ingress::{Effect, read_as};

    #[test]
    fn the_default_of_any_namespace_counts() {
        let all = json!([{ "metadata": { "namespace": "edge", "name": DEFAULT }, "spec": { "clientAuth": {} } }]);
        let lookup = |key: &str| (key == "traefik.io/tlsoptions/").then(|| all.clone());

        let report = read_as(&json!({}), Dialect::Traefik, &Default::default(), &lookup).report;
        assert_eq!(report.problems[0].effect, Effect::BlocksHosts);
    }
}
