//! The text forms of the tokens with which machines join a cluster.

mod base32;
mod bootstrap_token;
mod token;

pub use bootstrap_token::{BootstrapToken, BootstrapTokenError};
pub use token::{CaHash, Token, TokenError, TokenHash, TokenId, TokenSecret};
