//! Tests that certificate contents come from the profile and never from the CSR.

use std::net::IpAddr;

use rustls::RootCertStore;
use rustls::pki_types::UnixTime;
use rustls::server::WebPkiClientVerifier;
use x509_parser::extensions::GeneralName;

use super::*;
use crate::NodeId;

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000)
}

fn ca(kind: CaKind) -> Ca {
    Ca::create(kind, "c0ffee", now()).unwrap()
}

fn node() -> Profile {
    Profile::Node { cluster: "c0ffee".into(), id: NodeId(0xab), name: "n1".into() }
}

fn client(user: &str, groups: &[&str]) -> Profile {
    Profile::Client { user: user.into(), groups: groups.iter().map(|group| group.to_string()).collect() }
}

/// Checks the subject, the alternative names, and the server and client key usages.
fn check(der: &[u8], subject: &str, names: &[&str], uses: (bool, bool)) {
    let certificate = parse_certificate(der).unwrap();
    assert_eq!(certificate.subject().to_string(), subject);
    let san = certificate.subject_alternative_name().unwrap();
    let shown = |name: &GeneralName<'_>| match name {
        GeneralName::IPAddress(bytes) => format!("{bytes:?}"),
        GeneralName::DNSName(name) | GeneralName::URI(name) => name.to_string(),
        other => format!("{other:?}"),
    };
    let shown: Vec<_> = san.map(|san| san.value.general_names.iter().map(shown).collect()).unwrap_or_default();
    assert_eq!(shown, names);
    let usage = certificate.extended_key_usage().unwrap().unwrap().value;
    assert_eq!((usage.server_auth, usage.client_auth), uses);
    assert!(!certificate.is_ca());
}

#[test]
fn certificates_match_their_profile() {
    let server = Profile::Server {
        name: "api".into(),
        sans: vec![San::Dns("kubernetes".into()), San::Ip(IpAddr::from([10, 43, 0, 1]))],
    };
    let proxy = Profile::FrontProxy { user: "front-proxy-client".into() };
    for (kind, profile, subject, names, uses) in [
        (
            CaKind::Node,
            node(),
            "CN=system:node:n1, O=system:nodes",
            vec!["spiffe://c0ffee/node/00000000000000ab"],
            (true, true),
        ),
        (CaKind::Api, client("admin", &["system:masters"]), "CN=admin, O=system:masters", vec![], (false, true)),
        (CaKind::Api, server, "CN=api", vec!["kubernetes", "[10, 43, 0, 1]"], (true, false)),
        (CaKind::FrontProxy, proxy, "CN=front-proxy-client", vec![], (false, true)),
    ] {
        let ca = ca(kind);
        let issued = ca.issue(&profile, now(), YEAR).unwrap();
        check(&issued.certificate, subject, &names, uses);
        assert_eq!(key::of_certificate(&issued.certificate), Some(issued.key.fingerprint()));
        assert!(is_signed_by(&issued.certificate, ca.certificate()));
        assert!(!is_signed_by(&issued.certificate, self::ca(kind).certificate()), "verified against another CA");
    }
}

#[test]
fn ca_rejects_profiles_of_other_cas() {
    for kind in [CaKind::Api, CaKind::FrontProxy] {
        assert!(matches!(ca(kind).issue(&node(), now(), YEAR), Err(CaError::WrongAuthority(_))));
    }
    assert!(matches!(ca(CaKind::Node).issue(&client("x", &[]), now(), YEAR), Err(CaError::WrongAuthority(_))));
}

#[test]
fn rejects_invalid_names() {
    let api = ca(CaKind::Api);
    for user in ["", " ", "line\nbreak", &"x".repeat(300)] {
        assert!(matches!(api.issue(&client(user, &[]), now(), YEAR), Err(CaError::Name(_))), "{user:?}");
    }
    assert!(matches!(api.issue(&client("x", &["a"; 65]), now(), YEAR), Err(CaError::Groups(65))));
    assert!(matches!(api.issue(&client("x", &["a", "b\0"]), now(), YEAR), Err(CaError::Name(_))));
}

#[test]
fn users_and_groups_may_have_spaces_and_any_letters() {
    let api = ca(CaKind::Api);
    for groups in [&["Internet Widgits Pty Ltd"][..], &["Domain Admins", "张伟"]] {
        let issued = api.issue(&client("José Müller", groups), now(), YEAR).unwrap();
        let (_, parsed) = x509_parser::parse_x509_certificate(&issued.certificate).unwrap();

        let names: Vec<&str> = parsed.subject().iter_attributes().map(|name| name.as_str().unwrap()).collect();
        assert_eq!(names, [&["José Müller"], groups].concat());
    }
}

#[test]
fn certificate_contains_all_groups() {
    let api = ca(CaKind::Api);
    for count in [0, 1, 2, 64] {
        let groups: Vec<String> = (0..count).map(|number| format!("team-{number}")).collect();
        let groups: Vec<&str> = groups.iter().map(String::as_str).collect();
        let issued = api.issue(&client("ann", &groups), now(), YEAR).unwrap();
        let read = parse_certificate(&issued.certificate).unwrap();
        let organizations: Vec<_> = read.subject().iter_organization().map(|one| one.as_str().unwrap()).collect();
        assert_eq!(organizations, groups);
        assert_eq!(read.subject().iter_common_name().next().unwrap().as_str().unwrap(), "ann");
        assert!(is_signed_by(&issued.certificate, api.certificate()), "{count} groups");
        assert_eq!(key::of_certificate(&issued.certificate), Some(issued.key.fingerprint()));
    }
}

#[test]
fn uses_only_the_key_from_a_csr() {
    let ca = ca(CaKind::Node);
    let key = KeyPairP256::generate().unwrap();
    let mut greedy = CertificateParams::new(vec!["kubernetes".to_string()]).unwrap();
    greedy.distinguished_name.push(DnType::OrganizationName, "system:masters");
    greedy.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let request = greedy.serialize_request(key.inner()).unwrap().der().to_vec();
    let certificate = ca.issue_from_csr(&node(), &request, now(), YEAR).unwrap();
    let names = ["spiffe://c0ffee/node/00000000000000ab"];
    check(&certificate, "CN=system:node:n1, O=system:nodes", &names, (true, true));
    assert_eq!(key::of_certificate(&certificate), Some(key.fingerprint()));
    assert_eq!(csr_fingerprint(&request), Some(key.fingerprint()));
}

#[test]
fn rejects_csr_with_bad_signature() {
    let ca = ca(CaKind::Node);
    let good = csr(&KeyPairP256::generate().unwrap()).unwrap();
    let mut forged = good.clone();
    *forged.last_mut().unwrap() ^= 1;
    for bad in [forged.as_slice(), &good[..good.len() - 1], b"", b"junk", &vec![0; CSR_LIMIT + 1]] {
        assert!(matches!(ca.issue_from_csr(&node(), bad, now(), YEAR), Err(CaError::Request(_))));
    }
}

#[test]
fn stored_ca_round_trips_and_signs() {
    let first = ca(CaKind::Node);
    let again = Ca::from_bytes(&first.to_bytes()).unwrap();
    assert_eq!((again.kind(), again.certificate()), (first.kind(), first.certificate()));
    let issued = again.issue(&node(), now(), YEAR).unwrap();
    assert!(is_signed_by(&issued.certificate, first.certificate()));
    let bytes = first.to_bytes();
    for cut in [0, 1, bytes.len() / 2, bytes.len() - 1] {
        assert!(matches!(Ca::from_bytes(&bytes[..cut]), Err(CaError::Stored)));
    }
    assert!(!format!("{first:?}").contains("issuer"));
}

#[test]
fn standard_verifier_accepts_client_only_while_valid() {
    let api = ca(CaKind::Api);
    let issued = api.issue(&client("admin", &["system:masters"]), now(), YEAR).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(api.certificate().to_vec().into()).unwrap();
    #[expect(deprecated, reason = "any provider will do")]
    let verifier = WebPkiClientVerifier::builder(roots.into()).build().unwrap();
    let at = |time: SystemTime| {
        let time = UnixTime::since_unix_epoch(time.duration_since(SystemTime::UNIX_EPOCH).unwrap());
        verifier.verify_client_cert(&issued.certificate.clone().into(), &[], time).is_ok()
    };
    assert!(at(now()) && at(now() - BACKDATE / 2));
    assert!(!at(now() + YEAR * 2) && !at(now() - BACKDATE * 2));
}

#[test]
fn short_lived_certificate_is_backdated_by_five_minutes() {
    let ca = Ca::create(CaKind::Node, "c", now()).unwrap();
    let request = csr(&KeyPairP256::generate().unwrap()).unwrap();
    let der = ca.issue_short_lived(&node(), &request, now(), Duration::from_secs(600)).unwrap();
    let validity = parse_certificate(&der).unwrap().validity().clone();
    assert_eq!(validity.not_after.timestamp() - validity.not_before.timestamp(), 900);
}

#[test]
fn ca_from_a_wrong_clock_is_valid_today() {
    for created in [SystemTime::UNIX_EPOCH, now() - CA_VALIDITY * 2, now() + CA_VALIDITY * 2] {
        let ca = Ca::create(CaKind::Api, "c", created).unwrap();
        assert!(key::certificate_validity(ca.certificate()).unwrap().contains(&1_800_000_000));
    }
}

#[test]
fn renewal_keeps_name_and_key_and_never_shortens_the_validity() {
    let old = Ca::create(CaKind::Api, "c", now() + CA_VALIDITY).unwrap();
    let subject = |ca: &Ca| parse_certificate(ca.certificate()).unwrap().subject().as_raw().to_vec();
    let expiry = |ca: &Ca| key::certificate_validity(ca.certificate()).unwrap().end;

    for (time, gain) in [(SystemTime::UNIX_EPOCH, 0), (now() + CA_VALIDITY * 2, CA_VALIDITY.as_secs())] {
        let renewed = old.renewed(time).unwrap();

        assert_eq!(renewed.fingerprint(), old.fingerprint());
        assert_eq!(subject(&renewed), subject(&old));
        assert_eq!(expiry(&renewed) - expiry(&old), gain.cast_signed());
    }
}
