//! Issues and verifies ServiceAccount tokens, and checks the objects that they are bound to.
//!
//! See RFC 7519, RFC 7515 (ES256), RFC 7517 and
//! <https://kubernetes.io/docs/reference/access-authn-authz/service-accounts-admin/#bound-service-account-tokens>.

pub mod bound;
pub mod cache;
pub mod claims;
pub mod extension;
pub mod key;
mod provider;
pub mod request;
pub mod secret;

pub use bound::{BoundError, Lookup, check_bound};
pub use cache::TokenCache;
pub use claims::{Bound, Claims, Reference};
pub use key::{KeyError, Signer, Verifier, VerifyError};
pub use request::{TokenSpec, read_request, validate_request};
pub use secret::{SecretError, check_secret};

#[cfg(test)]
mod tests;
