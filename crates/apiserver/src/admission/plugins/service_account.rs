//! ServiceAccount: gives a new pod its ServiceAccount, API token volume and image pull secrets.

pub mod default_account;
pub(crate) mod mountable_secrets;
