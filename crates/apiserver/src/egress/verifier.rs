//! Verifies the certificates of webhooks and aggregated API servers against a `caBundle`, as Go does.

use auth::serving::{self, Rejection};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// WebPKI path validation, extended by the rules in [`serving`].
#[derive(Debug)]
pub(super) struct BundleVerifier {
    pub(super) bundle: Vec<CertificateDer<'static>>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for BundleVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (parsed, seconds) = (ParsedCertificate::try_from(leaf)?, now.as_secs().cast_signed());
        match serving::verify_direct(leaf, &self.bundle, seconds) {
            Some(verdict) => verdict.map_err(|rejection| match rejection {
                Rejection::Expired => CertificateError::Expired,
                Rejection::NotForServers => CertificateError::InvalidPurpose,
                Rejection::UnknownExtension => CertificateError::UnhandledCriticalExtension,
            })?,
            None => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(
                    self.bundle.iter().filter(|root| serving::is_current(root, seconds)).cloned(),
                );
                verify_server_cert_signed_by_trust_anchor(&parsed, &roots, intermediates, now, self.algorithms.all)?;
            }
        }
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};

    use super::*;

    type Certificate = (CertificateDer<'static>, Issuer<'static, KeyPair>);

    /// A certificate for `own.default.svc` that is marked as a CA. Self-signed if there is no issuer.
    fn certificate(issuer: Option<&Certificate>, change: fn(&mut CertificateParams)) -> Certificate {
        let mut params = CertificateParams::new(["own.default.svc".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, if issuer.is_some() { "leaf" } else { "root" });
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let signed = issuer.map_or_else(|| params.self_signed(&key), |(_, issuer)| params.signed_by(&key, issuer));
        (signed.unwrap().der().clone(), Issuer::new(params, key))
    }

    fn accepts(leaf: &Certificate, trusted: &Certificate, name: &'static str) -> bool {
        let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms;
        let verifier = BundleVerifier { bundle: vec![trusted.0.clone()], algorithms };
        let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
        verifier.verify_server_cert(&leaf.0, &[], &name.try_into().unwrap(), &[], now).is_ok()
    }

    #[test]
    fn verifies_certificates_like_go() {
        const NAME: &str = "own.default.svc";
        let expire = |params: &mut CertificateParams| params.not_after = rcgen::date_time_ymd(2020, 1, 1);
        let plain = |params: &mut CertificateParams| params.is_ca = IsCa::NoCa;
        let (root, impostor) = (certificate(None, |_| {}), certificate(None, |_| {}));
        assert!(accepts(&root, &root, NAME));
        assert!(!accepts(&root, &root, "other.default.svc"));
        assert!(!accepts(&impostor, &root, NAME));
        let broken: [fn(&mut CertificateParams); 4] = [
            expire,
            |params| params.not_before = rcgen::date_time_ymd(2090, 1, 1),
            |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth],
            |params| params.subject_alt_names.clear(),
        ];
        for change in broken {
            let own = certificate(None, change);
            assert!(!accepts(&own, &own, NAME) && !accepts(&certificate(Some(&root), change), &root, NAME));
        }
        let expired = certificate(None, expire);
        for change in [plain as fn(&mut CertificateParams), |_| {}] {
            let leaf = certificate(Some(&root), change);
            assert!(accepts(&leaf, &root, NAME) && accepts(&leaf, &leaf, NAME));
            assert!(!accepts(&leaf, &impostor, NAME) && !accepts(&leaf, &root, "other.default.svc"));
            assert!(!accepts(&certificate(Some(&expired), change), &expired, NAME));
        }
    }
}
