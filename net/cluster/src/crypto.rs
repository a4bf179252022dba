//! Keys, certificates and encryption.

pub mod ca;
pub mod cipher;
pub mod identity;
pub mod key;
pub mod seal;
pub mod tls;
pub mod window;
