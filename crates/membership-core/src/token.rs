//! Stored join tokens, which hold only a hash of the secret. The `join-token` crate defines the text form.

pub use membership_types::token::{NEVER_EXPIRES, TokenRecord};
use store::View;

use crate::{keys, member};

/// Default lifetime of a token: 24 hours, in seconds.
pub const DEFAULT_TTL_SECONDS: i64 = 24 * 3600;

/// Returns all tokens, sorted by ID.
pub fn tokens(view: &View) -> Vec<TokenRecord> {
    view.range(keys::TOKENS, None).filter_map(|record| member::decode(record)).collect()
}
