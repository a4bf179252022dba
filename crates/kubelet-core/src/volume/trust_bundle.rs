//! Builds the file of a projected `clusterTrustBundle` source.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::selector::Labels;
use api::{meta, pem};
use api_json::Value;
use api_views::{ClusterTrustBundle, ClusterTrustBundleProjection, Pod};

use super::{Content, File, VolumeError, token};
use crate::env::Sources;

/// Returns whether a pod has any `clusterTrustBundle` source.
#[must_use]
pub fn is_used_by(pod: &Pod) -> bool {
    sources_of(pod).next().is_some()
}

/// Returns the ClusterTrustBundles that any source of a pod selects.
#[must_use]
pub fn selected_by_pod(pod: &Pod, bundles: &[Arc<Value>]) -> Vec<Arc<Value>> {
    let names: BTreeSet<&str> =
        sources_of(pod).flat_map(|source| select(source, bundles)).map(|bundle| bundle.metadata().name()).collect();

    bundles.iter().filter(|bundle| names.contains(meta::name(bundle))).cloned().collect()
}

fn sources_of(pod: &Pod) -> impl Iterator<Item = &ClusterTrustBundleProjection> {
    let sources = pod.spec().volumes().iter().flat_map(|volume| volume.projected().sources());
    sources.filter_map(|source| source.cluster_trust_bundle_opt())
}

/// Returns the file with each selected trust anchor once. It is empty if an optional source selects nothing.
pub(super) fn file(
    sources: &Sources<'_>,
    source: &ClusterTrustBundleProjection,
    mode: Option<i64>,
) -> Result<File, VolumeError> {
    let Some(bundles) = &sources.references.trust_bundles else {
        return Err(VolumeError::Waiting("clustertrustbundles".to_owned()));
    };

    let selected = select(source, bundles);
    if selected.is_empty() && !source.optional() {
        return Err(match source.name_opt() {
            Some(name) => VolumeError::ObjectNotFound { kind: "clustertrustbundle", name: name.to_owned() },
            None => VolumeError::NoTrustBundle,
        });
    }

    let blocks = selected.iter().flat_map(|bundle| pem::blocks(bundle.spec().trust_bundle()));
    let anchors: BTreeSet<Vec<u8>> = blocks.map(|block| block.der).collect();
    let text: String = anchors.iter().map(|der| pem::encode(pem::CERTIFICATE, der)).collect();

    Ok(token::private_file(sources.pod, source.path(), mode, Content::Bytes(text.into_bytes())))
}

fn select<'a>(source: &ClusterTrustBundleProjection, bundles: &'a [Arc<Value>]) -> Vec<&'a ClusterTrustBundle> {
    let bundles = bundles.iter().map(|bundle| ClusterTrustBundle::of(bundle));
    if let Some(name) = source.name_opt() {
        return bundles.filter(|bundle| bundle.metadata().name() == name).collect();
    }

    // An absent selector matches nothing, and an empty one matches everything.
    let selector = Labels::from_object(source.label_selector().as_value()).unwrap_or_else(|_| Labels::nothing());
    bundles
        .filter(|bundle| bundle.spec().signer_name() == source.signer_name())
        .filter(|bundle| selector.matches(&meta::labels(bundle.as_value()).collect::<Vec<_>>()))
        .collect()
}
