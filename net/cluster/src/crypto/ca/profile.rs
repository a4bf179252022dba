//! Certificate profiles: the names, key usages and signing CA for each kind of certificate.

use std::net::IpAddr;
use std::str::FromStr;

use rcgen::string::Ia5String;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyUsagePurpose, SanType};

use super::{CaError, CaKind, GROUPS_LIMIT};
use crate::NodeId;

/// Maximum name length in bytes: the DNS limit (RFC 1035 §2.3.4) plus the `system:node:` prefix.
const NAME_LIMIT: usize = 272;

/// A subject alternative name of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum San {
    /// A DNS name, with or without a leading `*.`.
    Dns(String),
    /// An IP address.
    Ip(IpAddr),
}

/// A kind of certificate and its parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Profile {
    /// A member's certificate for other members: CN `system:node:<name>`, O `system:nodes`, URI
    /// `spiffe://<cluster>/node/<id>`.
    Node {
        /// The cluster ID.
        cluster: String,
        /// The node ID.
        id: NodeId,
        /// The Kubernetes Node name.
        name: String,
    },
    /// An API client certificate, for a kubelet or a user. CN is the user name and each O is a group.
    Client {
        /// User name.
        user: String,
        /// Groups.
        groups: Vec<String>,
    },
    /// An API server's serving certificate.
    Server {
        /// Common name. Informational; clients do not verify it.
        name: String,
        /// The names and addresses that clients may connect to.
        sans: Vec<San>,
    },
    /// The front proxy's client certificate for aggregated API servers.
    FrontProxy {
        /// The user name that those servers expect.
        user: String,
    },
}

impl Profile {
    /// Returns the CA that signs this profile.
    pub(super) fn authority(&self) -> CaKind {
        match self {
            Self::Node { .. } => CaKind::Node,
            Self::Client { .. } | Self::Server { .. } => CaKind::Api,
            Self::FrontProxy { .. } => CaKind::FrontProxy,
        }
    }

    /// Returns all certificate parameters except the validity period and the key.
    pub(super) fn params(&self) -> Result<CertificateParams, CaError> {
        use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

        let mut params = CertificateParams::default();
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];

        match self {
            Self::Node { cluster, id, name } => {
                let uri = ascii(&format!("spiffe://{cluster}/node/{id}"))?;
                params.subject_alt_names = vec![SanType::URI(uri)];
                params.extended_key_usages = vec![ServerAuth, ClientAuth];
                set_subject(&mut params, &format!("system:node:{name}"), &["system:nodes".into()])?;
            }
            Self::Client { user, groups } => {
                params.extended_key_usages = vec![ClientAuth];
                set_subject(&mut params, user, groups)?;
            }
            Self::Server { name, sans } => {
                params.subject_alt_names = sans.iter().map(San::encode).collect::<Result<_, _>>()?;
                params.extended_key_usages = vec![ServerAuth];
                set_subject(&mut params, name, &[])?;
            }
            Self::FrontProxy { user } => {
                params.extended_key_usages = vec![ClientAuth];
                set_subject(&mut params, user, &[])?;
            }
        }
        Ok(params)
    }
}

fn set_subject(params: &mut CertificateParams, common_name: &str, groups: &[String]) -> Result<(), CaError> {
    params.distinguished_name.push(DnType::CommonName, checked(common_name)?);

    if groups.len() > GROUPS_LIMIT {
        return Err(CaError::Groups(groups.len()));
    }
    for group in groups {
        // rcgen keeps only the last value of each attribute. The `subject` module handles multiple groups.
        params.distinguished_name.push(DnType::OrganizationName, checked(group)?);
    }
    Ok(())
}

impl San {
    fn encode(&self) -> Result<SanType, CaError> {
        match self {
            Self::Dns(name) => Ok(SanType::DnsName(ascii(name)?)),
            Self::Ip(address) => Ok(SanType::IpAddress(*address)),
        }
    }
}

fn ascii(name: &str) -> Result<Ia5String, CaError> {
    let is_printable = checked(name)?.bytes().all(|byte| byte.is_ascii_graphic());
    Ia5String::from_str(name).ok().filter(|_| is_printable).ok_or_else(|| CaError::Host(name.into()))
}

/// Returns the name if a certificate may contain it. As in Kubernetes, users and groups can have spaces and any letters.
fn checked(name: &str) -> Result<&str, CaError> {
    if name.trim().is_empty() || name.len() > NAME_LIMIT || name.contains(char::is_control) {
        return Err(CaError::Name(name.chars().take(NAME_LIMIT).collect()));
    }
    Ok(name)
}
