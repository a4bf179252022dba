//! List pagination. A continue token holds a revision and a key, so any node can serve any page (see
//! [`store::Storage::as_of`]).
//!
//! See <https://kubernetes.io/docs/reference/using-api/api-concepts/#retrieving-large-results-sets-in-chunks>.

use api_json::{Value, json};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use store::Revision;

use crate::status::ApiError;

/// Lifetime of a continue token in seconds. Upstream's tokens expire when etcd compacts their revision after 5 to 10
/// minutes, and the conformance tests wait for that. Here an idle cluster could retain the revision for days.
const TOKEN_TTL_SECONDS: i64 = 300;

/// Maximum length of a token. A key has at most about 700 bytes.
const MAX_TOKEN_BYTES: usize = 4096;

/// A decoded continue token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContinueToken {
    /// The revision of the list. `None` continues at the latest revision.
    pub revision: Option<Revision>,
    /// The last key of the previous page.
    pub after: String,
    /// When the first page was served, in Unix seconds, or 0 if the token does not say.
    pub since: i64,
}

impl ContinueToken {
    /// Encodes the token for the client.
    #[must_use]
    pub fn token(&self) -> String {
        let revision = self.revision.map_or(json!(-1), |r| json!(r.0));
        let token = json!({ "v": "meta.k8s.io/v1", "rv": revision, "start": self.after, "since": self.since });
        URL_SAFE_NO_PAD.encode(token.to_string())
    }

    /// Parses a token whose key must start with `prefix`.
    ///
    /// # Errors
    /// 400 if it is not a valid token for this collection.
    pub fn parse(token: &str, prefix: &str) -> Result<Self, ApiError> {
        let bad = |why: &str| ApiError::bad_request(format!("continue key is not valid: {why}"));
        if token.len() > MAX_TOKEN_BYTES {
            return Err(bad("too long"));
        }

        let bytes = URL_SAFE_NO_PAD.decode(token.trim_end_matches('=')).map_err(|error| bad(&error.to_string()))?;
        let value: Value = serde_json::from_slice(&bytes).map_err(|error| bad(&error.to_string()))?;
        if value["v"] != "meta.k8s.io/v1" {
            return Err(bad("server does not recognize this encoded version"));
        }

        let after =
            value["start"].as_str().filter(|key| key.starts_with(prefix)).ok_or_else(|| bad("wrong start key"))?;
        let revision = match value["rv"].as_i64() {
            Some(-1) => None,
            Some(revision @ 1..) => Some(Revision(revision.unsigned_abs())),
            _ => return Err(bad("incorrect encoded start resourceVersion")),
        };
        Ok(Self { revision, after: after.to_owned(), since: value["since"].as_i64().unwrap_or_default() })
    }

    /// Returns whether the token has expired.
    #[must_use]
    pub fn is_expired(&self, now: i64) -> bool {
        self.revision.is_some() && self.since > 0 && now - self.since > TOKEN_TTL_SECONDS
    }

    /// Returns a 410 error with a token that continues the list inconsistently.
    #[must_use]
    pub fn expired(&self) -> ApiError {
        const MESSAGE: &str = "The provided continue parameter is too old \
            to display a consistent list result. You can start a new list without \
            the continue parameter, or use the continue token in this response to \
            retrieve the remainder of the results. Continuing with the provided \
            token results in an inconsistent list - objects that were created, \
            modified, or deleted between the time the first chunk was returned \
            and now may show up in the list.";
        let token = Self { revision: None, after: self.after.clone(), since: 0 }.token();
        ApiError { continue_token: Some(token), ..ApiError::expired(MESSAGE) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(token: &str, ok: bool) {
        assert_eq!(ContinueToken::parse(token, "core/configmaps/").is_ok(), ok, "{token}");
    }

    #[test]
    fn rejects_foreign_tokens() {
        let token_at = |revision, after: &str| ContinueToken { revision, after: after.into(), since: 7 };
        let good = token_at(Some(Revision(5)), "core/configmaps/a/b");
        assert_eq!(ContinueToken::parse(&good.token(), "core/configmaps/"), Ok(good.clone()));
        check(&token_at(None, "core/configmaps/a/b").token(), true);
        check(&token_at(Some(Revision(5)), "core/secrets/a/b").token(), false);
        check("nonsense", false);
        let of_older_release = URL_SAFE_NO_PAD.encode(r#"{"v":"meta.k8s.io/v1","rv":5,"start":"core/configmaps/a/b"}"#);
        check(&of_older_release, true);
        check(&"A".repeat(MAX_TOKEN_BYTES + 1), false);
    }

    #[test]
    fn token_expires() {
        for (revision, since, now, expect) in [
            (Some(Revision(5)), 1000, 1000 + TOKEN_TTL_SECONDS, false),
            (Some(Revision(5)), 1000, 1001 + TOKEN_TTL_SECONDS, true),
            (Some(Revision(5)), 0, 5000, false),
            (None, 1000, 5000, false),
        ] {
            assert_eq!(
                ContinueToken { revision, after: String::new(), since }.is_expired(now),
                expect,
                "{revision:?} {since} {now}"
            );
        }
    }
}
