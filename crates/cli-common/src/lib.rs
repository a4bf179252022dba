//! What the commands of `mesh` share: the admin socket's protocol and client, text output, and host cleanup.
//!
//! A crate that prints must import this one with `#[macro_use] extern crate`, to get the print macros of [`out`].

// Declared first, because its print macros replace the standard ones in all modules that follow.
#[macro_use]
pub mod out;

pub mod admin;
pub mod cleanup;
pub mod legacy_json;
pub mod signal;
pub mod text;
