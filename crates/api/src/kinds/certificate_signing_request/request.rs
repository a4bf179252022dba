//! Parses the PEM-encoded PKCS #10 request (RFC 2986) in `spec.request`.

use api_json::Value;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::oid_registry::{OID_X509_COMMON_NAME, OID_X509_ORGANIZATION_NAME};
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::FromDer;

use super::spec_of;

/// Maximum size of a request, in bytes.
const BYTES_MAX: usize = 64 << 10;

/// The subject and alternative names of a certificate request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// The signed request, DER-encoded.
    pub der: Vec<u8>,
    /// The common name.
    pub name: String,
    /// The organizations, which become the user's groups.
    pub organizations: Vec<String>,
    /// DNS subject alternative names.
    pub hosts: Vec<String>,
    /// IP address subject alternative names.
    pub addresses: Vec<Vec<u8>>,
    /// The number of other subject alternative names, such as email addresses and URIs.
    pub others: usize,
}

/// Parses and verifies the request of a CertificateSigningRequest.
///
/// # Errors
/// Fails if the request is malformed or not signed by its own key.
pub fn read(object: &Value) -> Result<Request, String> {
    let pem = STANDARD.decode(spec_of(object).request()).map_err(|error| error.to_string())?;
    if pem.len() > BYTES_MAX {
        return Err(format!("the request is larger than {BYTES_MAX} bytes"));
    }

    let not_a_request = || "PEM block type must be CERTIFICATE REQUEST".to_owned();
    let (_, block) = parse_x509_pem(&pem).map_err(|_| not_a_request())?;
    if block.label != "CERTIFICATE REQUEST" {
        return Err(not_a_request());
    }

    let (_, parsed) = X509CertificationRequest::from_der(&block.contents).map_err(|error| error.to_string())?;
    parsed.verify_signature().map_err(|_| "the request's signature does not match its public key".to_owned())?;

    let subject = &parsed.certification_request_info.subject;
    let attributes = |oid| {
        let all = subject.iter_attributes().filter(move |one| *one.attr_type() == oid);
        all.filter_map(|one| one.as_str().ok().map(str::to_owned)).collect::<Vec<_>>()
    };
    let mut request = Request {
        name: attributes(OID_X509_COMMON_NAME).pop().unwrap_or_default(),
        organizations: attributes(OID_X509_ORGANIZATION_NAME),
        ..Request::default()
    };

    for extension in parsed.requested_extensions().into_iter().flatten() {
        let ParsedExtension::SubjectAlternativeName(names) = extension else { continue };
        for name in &names.general_names {
            match name {
                GeneralName::DNSName(host) => request.hosts.push((*host).to_owned()),
                GeneralName::IPAddress(address) => request.addresses.push(address.to_vec()),
                _ => request.others += 1,
            }
        }
    }

    request.der = block.contents.clone();
    Ok(request)
}
