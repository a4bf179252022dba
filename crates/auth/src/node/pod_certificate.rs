//! The part of NodeRestriction that checks a kubelet's PodCertificateRequest. Signers trust the pod, the service account
//! and the node that a request names, so a kubelet must not choose them.

use api::kinds::pod::MIRROR;
use api::meta;
use api_views::{Pod, PodCertificateRequest};

/// The verb that lets a node use a signer that the pod does not mount. The resource is the escaped signer name, and the
/// resource name is the service account.
pub const REQUEST_VERB: &str = "request-serviceaccounts-podcertificate-signer";

/// The requesting node, and the stored objects that its request names.
#[derive(Clone, Copy, Debug)]
pub struct Subjects<'a> {
    /// The name in the kubelet's credential.
    pub node_name: &'a str,
    /// The UID of its Node, if that exists.
    pub node_uid: Option<&'a str>,
    /// The pod, if it exists.
    pub pod: Option<&'a Pod>,
    /// The UID of the ServiceAccount, if that exists.
    pub account_uid: Option<&'a str>,
}

/// Why a kubelet may not create a request. Pods are given as `namespace/name`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Denial {
    #[error("PodCertificateRequest.Spec.NodeName={named:?}, which is not the requesting node {node:?}")]
    OtherNode { named: String, node: String },
    #[error("the {kind} {name:?} named in the PodCertificateRequest does not exist with the UID {uid:?}")]
    NotFound { kind: &'static str, name: String, uid: String },
    #[error("pod {pod:?} is not running on node {node:?} named in the PodCertificateRequest")]
    PodElsewhere { pod: String, node: String },
    #[error("pod {pod:?} is a mirror pod")]
    MirrorPod { pod: String },
    #[error(
        "PodCertificateRequest for pod {pod:?} contains serviceAccountName ({named:?}) that differs from running pod \
         ({actual:?})"
    )]
    OtherAccount { pod: String, named: String, actual: String },
    /// [`REQUEST_VERB`] overrides this. It is checked last, so it hides no other denial.
    #[error("pod {pod:?} does not mount a podCertificate projected volume for signer {signer:?}")]
    SignerNotMounted { pod: String, signer: String },
}

/// Checks that a request is for a pod of the requesting node, and for a signer that the pod mounts.
///
/// # Errors
/// The first mismatch.
pub fn check(request: &PodCertificateRequest, subjects: &Subjects<'_>) -> Result<(), Denial> {
    let spec = request.spec();
    let node = subjects.node_name.to_owned();
    let pod_name = format!("{}/{}", request.metadata().namespace(), spec.pod_name());
    let not_found = |kind, name: &str, uid: &str| Denial::NotFound { kind, name: name.to_owned(), uid: uid.to_owned() };

    if spec.node_name() != node {
        return Err(Denial::OtherNode { named: spec.node_name().to_owned(), node });
    }
    if subjects.node_uid != Some(spec.node_uid()) {
        return Err(not_found("node", &node, spec.node_uid()));
    }

    let Some(pod) = subjects.pod.filter(|pod| pod.metadata().uid() == spec.pod_uid()) else {
        return Err(not_found("pod", &pod_name, spec.pod_uid()));
    };
    if pod.spec().node_name() != node {
        return Err(Denial::PodElsewhere { pod: pod_name, node });
    }
    if meta::annotation(pod.as_value(), MIRROR).is_some() {
        return Err(Denial::MirrorPod { pod: pod_name });
    }

    let named = spec.service_account_name();
    let actual = pod.spec().service_account_name();
    if named != actual {
        return Err(Denial::OtherAccount { pod: pod_name, named: named.to_owned(), actual: actual.to_owned() });
    }
    if subjects.account_uid != Some(spec.service_account_uid()) {
        return Err(not_found("service account", named, spec.service_account_uid()));
    }

    let mut sources = pod.spec().volumes().iter().flat_map(|volume| volume.projected().sources());
    if !sources.any(|source| source.pod_certificate().signer_name_opt() == Some(spec.signer_name())) {
        return Err(Denial::SignerNotMounted { pod: pod_name, signer: spec.signer_name().to_owned() });
    }

    Ok(())
}
