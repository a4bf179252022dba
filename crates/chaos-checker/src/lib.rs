//! Checks a test cluster from its clients' side, for `mesh chaos run` and the soak test (ADR 155).
//!
//! A [`Checker`] deploys small applications, uses them from every node, and records the results. Its caller injects and
//! heals a fault, and describes it as an [`Incident`]. The checker then compares the records with each [`Promise`].

mod agent;
mod audit;
mod checker;
mod clients;
mod cluster;
mod error;
mod judge;
mod observations;
mod pods;
mod promises;
mod recorder;
mod setup;

pub use agent::agent_main;
pub use checker::{Checker, RECOVERY_LIMIT, STEADY_PERIOD};
pub use cluster::{Cluster, Lan, Machine, Settings};
pub use error::Error;
pub use judge::{Assessment, Impact, Incident, Loss, REPORT_LIMIT, SERVE_LIMIT, SHORT_DROP, Scope};
pub use observations::{Backend, Client, Observations, Problem, Target};
pub use promises::{Finding, Outcome, Promise};
