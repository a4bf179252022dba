//! What the unary calls to other members have in common.

/// Maximum size of a request about a member's record, certificates or keys, in bytes.
pub const REQUEST_MAX: usize = 4 << 10;

/// Why a call to the voters has no result.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// This node knows of no voter to call.
    #[error("no voter is known")]
    NoVoter,
}
