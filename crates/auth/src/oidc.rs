//! Upstream's `AuthenticationConfiguration`: the OpenID Connect issuers that are trusted, and anonymous access.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/authentication/#using-authentication-configuration>.

mod claims;
mod jwt;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use self::claims::ClaimRules;
pub use self::jwt::{Jwt, KeySet, SignatureError};
use crate::User;
use crate::config_file::{self, Section};

/// Maximum number of issuers, as upstream.
const MAX_ISSUERS: usize = 64;

/// How far in the future `nbf` may be, in seconds, as upstream. It covers clock skew between Mesh and the provider.
const NOT_BEFORE_LEEWAY: i64 = 300;

/// A parsed `AuthenticationConfiguration`.
#[derive(Debug, Default)]
pub struct AuthenticationConfig {
    /// The trusted issuers.
    pub issuers: Vec<Issuer>,
    /// Which requests may be anonymous.
    pub anonymous: Anonymous,
}

/// Which requests are accepted without credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Anonymous {
    /// All of them. Authorization still applies.
    #[default]
    Everywhere,
    /// Only those for exactly these paths.
    Only(Vec<String>),
}

/// A trusted issuer, and how its tokens map to users.
#[derive(Debug)]
pub struct Issuer {
    /// The `iss` claim of its tokens.
    pub url: String,
    /// The URL of its discovery document.
    pub discovery_url: String,
    /// The CAs of its server in PEM. Empty means the system's roots.
    pub certificate_authority: String,
    /// A token must have one of these audiences.
    pub audiences: Vec<String>,
    rules: ClaimRules,
}

impl Anonymous {
    /// Returns whether a request for `path` may be anonymous.
    #[must_use]
    pub fn allows(&self, path: &str) -> bool {
        match self {
            Self::Everywhere => true,
            Self::Only(paths) => paths.iter().any(|allowed| allowed == path),
        }
    }

    fn read(section: &Section<'_>) -> Self {
        section.allow_only(&["enabled", "conditions"]);
        let path = |condition: &Section<'_>| {
            condition.allow_only(&["path"]);
            condition.required("path")
        };
        let paths: Vec<String> = section.children("conditions").iter().map(path).collect();
        match (section.flag("enabled").unwrap_or(false), paths.is_empty()) {
            (true, true) => Self::Everywhere,
            (false, false) => {
                section.error("enabled", "must be true when conditions are set");
                Self::Only(Vec::new())
            }
            // If anonymous access is disabled, `paths` is empty and allows nothing.
            _ => Self::Only(paths),
        }
    }
}

impl AuthenticationConfig {
    /// Parses the file. `own_issuer` is the issuer of ServiceAccount tokens, which no provider may share.
    ///
    /// # Errors
    /// A message that names each invalid field.
    pub fn parse(bytes: &[u8], own_issuer: &str) -> Result<Self, String> {
        config_file::parse(bytes, |file| {
            file.expect_kind("apiserver.config.k8s.io", "AuthenticationConfiguration");
            file.allow_only(&["apiVersion", "kind", "jwt", "anonymous"]);

            let sections = file.children("jwt");
            if sections.len() > MAX_ISSUERS {
                file.error("jwt", format_args!("must have at most {MAX_ISSUERS} items"));
                return Self::default();
            }

            let issuers: Vec<Issuer> = sections.iter().map(Issuer::read).collect();
            let mut seen = BTreeSet::new();
            for (section, issuer) in sections.iter().zip(&issuers) {
                if issuer.url == own_issuer {
                    section.error("issuer.url", "must differ from the issuer of ServiceAccount tokens");
                } else if !seen.insert(&issuer.url) {
                    section.error("issuer.url", format_args!("{:?} is listed twice", issuer.url));
                }
            }

            let anonymous = file.has("anonymous").then(|| Anonymous::read(&file.child("anonymous")));
            Self { issuers, anonymous: anonymous.unwrap_or_default() }
        })
    }
}

impl Issuer {
    fn read(section: &Section<'_>) -> Self {
        section.allow_only(&["issuer", "claimValidationRules", "claimMappings", "userValidationRules"]);

        let issuer = section.child("issuer");
        issuer.allow_only(&[
            "url",
            "discoveryURL",
            "certificateAuthority",
            "audiences",
            "audienceMatchPolicy",
            "egressSelectorType",
        ]);

        let url = issuer.required("url");
        let discovery_url = issuer.text("discoveryURL");
        check_url(&issuer, "url", &url);
        check_url(&issuer, "discoveryURL", &discovery_url);
        if !url.is_empty() && url.trim_end_matches('/') == discovery_url.trim_end_matches('/') {
            issuer
                .error("discoveryURL", "must differ from url, and usually ends with /.well-known/openid-configuration");
        }
        let certificate_authority = issuer.text("certificateAuthority");
        if !certificate_authority.is_empty() && !crate::webhook::has_certificate(certificate_authority.as_bytes()) {
            issuer.error("certificateAuthority", "must contain certificates in PEM, not a file name or base64");
        }
        // Both egress types reach Services and external hosts here.
        let egress = issuer.text("egressSelectorType");
        if !egress.is_empty() {
            issuer.choose("egressSelectorType", &egress, &[("controlplane", ()), ("cluster", ())]);
        }

        let discovery_url = match discovery_url.is_empty() {
            true => format!("{}/.well-known/openid-configuration", url.trim_end_matches('/')),
            false => discovery_url,
        };
        Self {
            url,
            discovery_url,
            certificate_authority,
            audiences: audiences(&issuer),
            rules: ClaimRules::read(section),
        }
    }

    /// Returns the user of a token **whose signature is verified**. `now` is in Unix seconds.
    ///
    /// # Errors
    /// The reason that the token is rejected.
    pub fn user(&self, token: &Jwt<'_>, now: i64) -> Result<User, String> {
        self.check_validity(token, now)?;
        self.rules.user(token.claims())
    }

    /// Checks a token's issuer, audience and lifetime.
    ///
    /// # Errors
    /// The reason that the token is rejected.
    pub fn check_validity(&self, token: &Jwt<'_>, now: i64) -> Result<(), String> {
        if token.issuer() != self.url {
            return Err(format!("the token is from {:?}, not {:?}", token.issuer(), self.url));
        }

        let audiences = token.audiences();
        if !audiences.iter().any(|audience| self.audiences.iter().any(|accepted| accepted == audience)) {
            return Err(format!("expected an audience in {:?}, got {audiences:?}", self.audiences));
        }

        if token.time("exp")?.ok_or("the token has no exp claim")? <= now {
            return Err("the token has expired".to_owned());
        }
        if token.time("nbf")?.is_some_and(|start| start > now + NOT_BEFORE_LEEWAY) {
            return Err("the token is not valid yet".to_owned());
        }
        Ok(())
    }
}

fn audiences(issuer: &Section<'_>) -> Vec<String> {
    let audiences = issuer.texts("audiences");
    if audiences.is_empty() || audiences.iter().any(String::is_empty) {
        issuer.error("audiences", "must list at least one client ID, and no empty ones");
    }

    match issuer.text("audienceMatchPolicy").as_str() {
        "MatchAny" => {}
        "" if audiences.len() <= 1 => {}
        _ => issuer.error("audienceMatchPolicy", "must be MatchAny; it may be empty if there is one audience"),
    }
    audiences
}

fn check_url(section: &Section<'_>, name: &str, url: &str) {
    let authority = url.strip_prefix("https://").map(|rest| rest.split('/').next().unwrap_or_default());
    match authority {
        _ if url.is_empty() => {}
        None | Some("") => section.error(name, format_args!("{url:?} must start with https:// and a host")),
        Some(authority) if authority.contains('@') => section.error(name, "must not contain a user name or password"),
        Some(_) if url.contains(['?', '#']) || url.contains(char::is_whitespace) => {
            section.error(name, "must not contain a query, a fragment or spaces");
        }
        Some(_) => {}
    }
}
