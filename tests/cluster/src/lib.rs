//! The harness for end-to-end tests, comparisons, benchmarks and the demo. They run real `mesh` processes and drive
//! them with kubectl.
//!
//! [`Cluster`] runs on loopback without pods. [`Sandbox`] runs pods and needs root and containerd. A test file has few
//! tests with many [`step`]s, because starting a cluster takes seconds and each test may run in its own process.
//!
//! Every wait has a timeout, every process is stopped on drop, and a failing test prints its nodes' logs. Tests on real
//! machines are out of scope.

mod access;
mod anonymous;
mod binary;
mod callers;
mod clients;
mod cluster;
mod connection;
mod docker;
mod fault;
mod http;
mod kubectl;
mod machine;
mod mount;
mod no_retry;
mod node;
mod ports;
mod program;
mod readme;
mod registry;
mod replica;
mod row;
mod sandbox;
mod session;
mod steps;
mod wait;
mod watch;
mod workload;

pub use access::Access;
pub use anonymous::anonymous;
pub use binary::{copy_with_other_build_id, device_driver, hello, mesh, packager, plugin, use_binary, volume_driver};
pub use callers::{Call, Callers, pod_on, uptime};
pub use clients::{Client, clients};
pub use cluster::{Cluster, named};
pub use connection::{Connection, HttpResponse};
pub use docker::Compose;
pub use fault::Direction;
pub use http::{Reply, request};
pub use kubectl::{BackgroundKubectl, Kubectl};
pub use machine::Machine;
pub use mount::SmallDisk;
pub use no_retry::NoRetryClients;
pub use node::{Launch, Node};
pub use ports::{Ports, reserve};
pub use program::{Program, ProgramOutput};
pub use readme::{Command, commands};
pub use registry::{CountingRegistry, Registry, RequestCounts};
pub use replica::wait_for_replica;
pub use row::{KubectlCase, becomes, fails, row, since, with};
pub use sandbox::{BUSYBOX, Sandbox};
pub use session::Session;
pub use steps::step;
pub use wait::{eventually, poll_every};
pub use workload::{
    Action, Api, Event, History, Load, Operation, Outcome, Record, Report, SeededRng, Token, WatchLog, Workload,
    find_violations, percentile,
};
