//! The output and the signal handling that all commands share, on every operating system.
//!
//! A crate that prints must import this one with `#[macro_use] extern crate`, to get the print macros of [`out`].

// Declared first, because its print macros replace the standard ones in all modules that follow.
#[macro_use]
pub mod out;

pub mod legacy_json;
pub mod signal;
pub mod text;
