//! Notices that this node's disk was put back to a state from before other members joined. Then it knows nobody who could tell it
//! so: it takes itself for the only voter, while the cluster goes on elsewhere. But the others call it, with certificates
//! of the cluster's own authority. Main function: [`outdated`].

use membership::former;

use crate::context::Context;
use crate::home::HomeError;

/// Lies in the data directory from then on, so that the node does not lead again.
pub(crate) const OUTDATED: &str = "outdated";

/// Returns once a member has called that this node, which leads alone, has never heard of.
pub async fn outdated(context: &Context) {
    let mut certified = context.endpoint.certified_strangers();
    loop {
        let stranger = *certified.borrow_and_update();
        let status = context.raft.status();
        // Where others vote too, they may have admitted it a moment ago.
        let alone = status.leader == Some(context.id()) && status.voters.len() == 1;
        if let (Some(key), true, Ok(view)) = (stranger, alone, context.view().await)
            && !former::knows_key(&view, key)
        {
            return;
        }
        if certified.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Keeps the node from starting again on this data directory; returns what its user should know.
///
/// # Errors
/// Where that cannot be written.
pub fn retire(context: &Context) -> Result<String, HomeError> {
    context.home.write(OUTDATED, b"")?;
    Ok(super::StartError::Outdated(context.home.path(OUTDATED)).to_string())
}
