//! Valid objects of every built-in kind, from `data/api`.

use anyhow::Result;
use base64::Engine;
use serde::Deserialize;
use serde_json::Value;

/// A valid object to mutate.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Fixture {
    /// Distinguishes a variant from the other fixtures of its kind. Empty for the minimal one.
    pub(crate) name: String,
    /// The prefixes of the paths to mutate.
    pub(crate) fields: Vec<String>,
    pub(crate) object: Value,
}

/// Returns one minimal object of each built-in kind, followed by the variants.
pub(crate) fn fixtures(namespace: &str) -> Result<Vec<Fixture>> {
    let minimal: Vec<Value> = serde_saphyr::from_str(
        &include_str!("../../data/api/fixtures.yaml")
            .replace("NAMESPACE", namespace)
            .replace("CERTIFICATE_REQUEST", &certificate_request("compare", None)?),
    )?;
    let variants: Vec<Fixture> = serde_saphyr::from_str(include_str!("../../data/api/variants.yaml"))?;

    let whole = |object| Fixture { name: String::new(), fields: vec![String::new()], object };
    Ok(minimal.into_iter().map(whole).chain(variants).collect())
}

/// Returns the `spec.request` of a CertificateSigningRequest for a new key.
pub(crate) fn certificate_request(user: &str, group: Option<&str>) -> Result<String> {
    let mut parameters = rcgen::CertificateParams::default();
    parameters.distinguished_name.push(rcgen::DnType::CommonName, user);
    if let Some(group) = group {
        parameters.distinguished_name.push(rcgen::DnType::OrganizationName, group);
    }

    let request = parameters.serialize_request(&rcgen::KeyPair::generate()?)?.pem()?;
    Ok(base64::engine::general_purpose::STANDARD.encode(request))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::json::text;

    #[test]
    fn fixtures_have_distinct_names() {
        let all = fixtures("a").unwrap();
        let names = all.iter().map(|one| (text(&one.object["apiVersion"]), text(&one.object["kind"]), &one.name));
        assert_eq!(names.collect::<BTreeSet<_>>().len(), all.len());
    }
}
