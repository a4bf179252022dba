//! A `wireguard-go` tunnel between two nodes, as a baseline for the overlay.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::eventually;
use testkit::host::packages::{self, RequiredTool};

use crate::output_of;
use crate::traffic::inside;

const NEEDED: &[RequiredTool] = &[
    RequiredTool {
        program: "wireguard-go",
        package: "wireguard-go",
        reason: "is the baseline for the overlay benchmark",
    },
    RequiredTool { program: "wg", package: "wireguard-tools", reason: "configures wireguard-go" },
];

/// The UDP port on both nodes.
const PORT: u16 = 7999;

/// How long wireguard-go may take to create its device.
const DEVICE_LIMIT: Duration = Duration::from_secs(10);

/// A tunnel that runs until dropped.
pub(crate) struct WireGuard([Child; 2]);

/// Returns a node's device name, which also names its control socket.
fn device(node: usize) -> String {
    format!("bench-wg{node}")
}

fn inner(node: usize) -> String {
    format!("10.99.0.{node}")
}

impl WireGuard {
    /// Starts a tunnel between these network namespaces, whose nodes have these addresses.
    pub(crate) fn start(namespaces: &[PathBuf; 2], addresses: &[String; 2]) -> Result<Self> {
        packages::install(NEEDED)?;
        let run = |node: usize| -> Result<Child> {
            // A killed process leaves its socket behind, and `wg` would then remove the new one in its place.
            let _ = std::fs::remove_file(format!("/var/run/wireguard/{}.sock", device(node)));
            let mut command = inside(&namespaces[node - 1]);
            command
                .args(["wireguard-go", "-f", &device(node)])
                .env("WG_I_PREFER_BUGGY_USERSPACE_TO_POLISHED_KMOD", "1");
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            command.spawn().context("cannot run wireguard-go")
        };
        let tunnel = Self([run(1)?, run(2)?]);
        let keys = [output_of(Command::new("wg").arg("genkey"))?, output_of(Command::new("wg").arg("genkey"))?];
        for (node, peer) in [(1, 2), (2, 1)] {
            let namespace = &namespaces[node - 1];
            let device = device(node);
            eventually("the device exists", DEVICE_LIMIT, || {
                output_of(inside(namespace).args(["wg", "show", &device]))
            })?;

            let public = output_with_input(Command::new("wg").arg("pubkey"), &keys[peer - 1])?;
            let port = PORT.to_string();
            let endpoint = format!("{}:{PORT}", addresses[peer - 1]);
            let range = format!("{}/32", inner(peer));
            let mut set = inside(namespace);
            set.args(["wg", "set", &device, "private-key", "/dev/stdin", "listen-port", &port, "peer", public.trim()]);
            output_with_input(set.args(["allowed-ips", &range, "endpoint", &endpoint]), &keys[node - 1])?;
            let own = format!("{}/24", inner(node));
            output_of(inside(namespace).args(["ip", "address", "add", &own, "dev", &device]))?;
            output_of(inside(namespace).args(["ip", "link", "set", &device, "mtu", "1420", "up"]))?;
        }
        Ok(tunnel)
    }

    /// Returns the second node's tunnel address.
    pub(crate) fn address(&self) -> String {
        inner(2)
    }

    /// Returns the IDs of both processes.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.0.iter().map(Child::id).collect()
    }
}

impl Drop for WireGuard {
    fn drop(&mut self) {
        for process in &mut self.0 {
            // It may have exited already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// Runs a command with `input` on standard input and returns its output.
fn output_with_input(command: &mut Command, input: &str) -> Result<String> {
    let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    process.stdin.take().context("stdin is not piped")?.write_all(input.as_bytes())?;
    let output = process.wait_with_output()?;
    ensure!(output.status.success(), "{} failed", command.get_program().display());
    Ok(String::from_utf8(output.stdout)?)
}
