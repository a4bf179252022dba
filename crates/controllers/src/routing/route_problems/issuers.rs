//! Finds the objects whose certificates nothing issues or renews.

use api::kinds::config_map::CONFIG_MAP;
use api::kinds::secret::SECRET;
use api::meta;
use api_json::Value;
use api_views::Deployment;
use ingress_core::Name;
use ingress_core::acme::{self, settings};
use ingress_core::cert_manager::{self, ManagedSecrets};

use super::Problem;
use crate::View;
use crate::resource_ext::ResourceExt;

/// The programs that can issue certificates in this cluster.
pub(super) struct Issuers<'a> {
    view: &'a dyn View,
    has_acme: bool,
    cert_manager: CertManager,
}

enum CertManager {
    Absent,
    /// Only its CRDs and Certificates are left, as after `helm uninstall`.
    Stopped(ManagedSecrets),
    Installed,
}

/// Whether anything will issue and renew an object's certificates.
pub(super) enum Issuance {
    NotRequested,
    Available,
    Missing(Problem),
}

impl<'a> Issuers<'a> {
    pub(super) fn read(view: &'a dyn View) -> Self {
        let acme_settings = view.get(&CONFIG_MAP, "kube-system", settings::NAME);
        let has_acme = settings::Settings::read(acme_settings.as_deref()).enabled;

        Self { view, has_acme, cert_manager: CertManager::read(view) }
    }

    /// Checks an Ingress or Gateway that serves these Secrets.
    pub(super) fn check(&self, object: &Value, secrets: &[&Name]) -> Issuance {
        let requests_acme = meta::annotation(object, acme::ANNOTATION) == Some("true");
        let issuer = cert_manager::issuer_annotation(object);

        let managed = match &self.cert_manager {
            CertManager::Installed if requests_acme || issuer.is_some() => return Issuance::Available,
            CertManager::Installed => return Issuance::NotRequested,
            CertManager::Stopped(managed) => Some(managed),
            CertManager::Absent => None,
        };

        // Mesh's own client takes the issuer's place only in a cluster without cert-manager's CRDs.
        if let Some(annotation) = issuer
            && !(requests_acme && self.has_acme && managed.is_none())
        {
            return missing(&format!(
                "annotation {annotation} needs cert-manager, which is not installed; install it, or remove the annotation"
            ));
        }

        if let Some(secret) = secrets.iter().find(|secret| managed.is_some_and(|managed| managed.contains(secret))) {
            return missing(&format!(
                "the Certificate for Secret {} needs cert-manager, which is not installed; install it, or delete the \
                 Certificate",
                secret.name
            ));
        }

        if !requests_acme {
            return Issuance::NotRequested;
        }
        if !self.has_acme {
            return missing(&format!(
                "annotation {} needs accept-terms in ConfigMap kube-system/{}, or cert-manager",
                acme::ANNOTATION,
                settings::NAME
            ));
        }

        match secrets.iter().find(|secret| self.is_from_cert_manager(secret)) {
            Some(secret) => missing(&format!(
                "Secret {} is from cert-manager, which is not installed; install it, or choose a new Secret name for \
                 Mesh to issue",
                secret.name
            )),
            None => Issuance::Available,
        }
    }

    fn is_from_cert_manager(&self, name: &Name) -> bool {
        self.view.get(&SECRET, &name.namespace, &name.name).is_some_and(|secret| cert_manager::has_written(&secret))
    }
}

impl CertManager {
    fn read(view: &dyn View) -> Self {
        let mut kinds = view.catalog().stored();
        let certificates =
            kinds.find(|kind| kind.group() == cert_manager::GROUP && kind.plural() == cert_manager::CERTIFICATES);
        let Some(certificates) = certificates else { return Self::Absent };

        if view.deployments().list("").any(|deployment| runs_controller(&deployment)) {
            return Self::Installed;
        }

        let mut managed = ManagedSecrets::default();
        for certificate in view.list(certificates, "") {
            managed.add(&certificate);
        }
        Self::Stopped(managed)
    }
}

/// Either the label or the image is enough, because charts let users rename both.
fn runs_controller(deployment: &Deployment) -> bool {
    let mut containers = deployment.spec().template().spec().containers().iter();
    let is_controller = deployment.label("app.kubernetes.io/name") == Some("cert-manager")
        || containers.any(|container| container.image().contains("cert-manager-controller"));

    is_controller && deployment.spec().replicas_opt() != Some(0)
}

fn missing(cause: &str) -> Issuance {
    let message = format!("nothing issues or renews the certificate: {cause}");
    Issuance::Missing(Problem::new("CertificateIssuerMissing", message))
}
