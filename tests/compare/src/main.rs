//! Gives Mesh and the program that it replaces (the reference) the same input, and prints every difference.
//!
//! Run it with `cargo xtask compare`. Each suite is a module, with its files in `data/SUITE`. It passes each
//! [`difference::Difference`] to a [`report::Report`], which separates the [`deliberate`] ones from the rest.

// The suites.
mod api;
mod controllers;
mod dns;
mod guards;
mod ingress;
mod kubelet;
mod scheduler;
mod services;

// The code that they share.
mod cgroups;
mod deliberate;
mod difference;
mod files;
mod json;
mod launch;
mod process;
mod report;
mod seed;
mod server;
mod test_server;

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;

/// Parses a suite's options and runs it. Returns whether every difference is deliberate.
type Suite = fn() -> Result<bool>;

/// The flag that selects each suite. The API suite is the default.
const SUITES: &[(&str, Suite)] = &[
    ("--controllers", || controllers::run(&Parser::parse())),
    ("--dns", || dns::run(&Parser::parse())),
    ("--guards", || guards::run(&Parser::parse())),
    ("--ingress", || ingress::run(&Parser::parse())),
    ("--kubelet", || kubelet::run(&Parser::parse())),
    (kubelet::node::ARGUMENT, || kubelet::node::run().map(|()| true)),
    ("--scheduler", || scheduler::run(&Parser::parse())),
    ("--services", || services::run(&Parser::parse())),
];

fn main() -> ExitCode {
    let outcome = match SUITES.iter().find(|(flag, _)| has_flag(flag)) {
        Some((_, run)) => run(),
        None => api::run(&Parser::parse()),
    };

    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn has_flag(flag: &str) -> bool {
    std::env::args_os().any(|argument| argument.to_string_lossy().split('=').next() == Some(flag))
}
