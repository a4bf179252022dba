//! Fault injection for [`Sandbox`] nodes: pauses, partitions and packet loss. Partitions are nftables rules in the
//! node's network namespace, so the host can still reach its API.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::{Access, Program, Sandbox, eventually, mesh};

/// Which of a partitioned node's packets are dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// All packets.
    Both,
    /// Inbound packets. The node can send but not receive.
    In,
    /// Outbound packets. The node can receive but not send.
    Out,
}

impl Sandbox {
    /// Returns administrator access to a node's API.
    ///
    /// # Errors
    /// Fails if the node does not exist.
    pub fn access(&self, node: &str) -> Result<Access> {
        let path = self.root().join(format!("{node}.kubeconfig"));
        Access::new(&fs::read_to_string(&path).with_context(|| path.display().to_string())?)
    }

    /// Returns the leader according to a node.
    ///
    /// # Errors
    /// Fails if the node is not running or knows no leader.
    pub fn leader(&self, node: &str) -> Result<String> {
        let output = self.on(node, "status -o json").run()?.prints(&[])?;
        let status: serde_json::Value = serde_json::from_str(&output)?;
        Ok(status["leader"].as_str().context("there is no leader")?.to_owned())
    }

    /// Runs `mesh chaos <arguments>` on this cluster and returns its output.
    ///
    /// # Errors
    /// Fails if the command fails.
    pub fn chaos(&self, arguments: &str) -> Result<String> {
        Program::new(mesh(), &format!("chaos {arguments} --name {}", self.name)).run()?.prints(&[])
    }

    /// Pauses a node's control process with SIGSTOP.
    ///
    /// # Errors
    /// Fails if it is not running.
    pub fn pause(&self, node: &str) -> Result<()> {
        Ok(kill(self.control(node)?, Signal::SIGSTOP)?)
    }

    /// Resumes a paused control process.
    ///
    /// # Errors
    /// Fails if it is not running.
    pub fn resume(&self, node: &str) -> Result<()> {
        Ok(kill(self.control(node)?, Signal::SIGCONT)?)
    }

    /// Kills a node's control process with SIGKILL. The processes it started keep running.
    ///
    /// # Errors
    /// Fails if it is not running.
    pub fn control_kill(&self, node: &str) -> Result<()> {
        Ok(kill(self.control(node)?, Signal::SIGKILL)?)
    }

    /// Sends SIGTERM to a node's control process and waits for it to exit.
    ///
    /// # Errors
    /// Fails if it is not running or does not exit within `limit`.
    pub fn stop(&self, node: &str, limit: Duration) -> Result<()> {
        kill(self.control(node)?, Signal::SIGTERM)?;
        eventually(&format!("{node} exits"), limit, || {
            ensure!(self.control(node).is_err(), "still running");
            Ok(())
        })
    }

    /// Partitions a node from `others`. Packets are dropped at the receiver, so no send fails.
    ///
    /// # Errors
    /// Fails if nft fails.
    pub fn cut(&self, node: &str, others: &[String], direction: Direction) -> Result<()> {
        if direction != Direction::Out {
            let addresses: Vec<String> = others.iter().map(|other| self.ip(other)).collect::<Result<_>>()?;
            self.drop_inbound(node, &format!("ip saddr {{ {} }}", addresses.join(", ")))?;
        }
        if direction != Direction::In {
            let address = self.ip(node)?;
            others.iter().try_for_each(|other| self.drop_inbound(other, &format!("ip saddr {address}")))?;
        }
        Ok(())
    }

    /// Drops all requests to relay a datagram, until [`Sandbox::heal`]. A broken pair of nodes then stays broken.
    ///
    /// # Errors
    /// Fails if nft fails.
    pub fn block_relays(&self) -> Result<()> {
        // The first byte after the UDP header is the kind of datagram.
        let envelopes = "udp dport { 7443, 7444 } @th,64,8 { 10, 14 }";
        self.names().iter().try_for_each(|node| self.drop_inbound(node, envelopes))
    }

    /// Drops this percentage of a node's inbound packets.
    ///
    /// # Errors
    /// Fails if nft fails.
    pub fn lose(&self, node: &str, percent: u8) -> Result<()> {
        self.drop_inbound(node, &format!("numgen random mod 100 < {percent}"))
    }

    /// Removes all partitions and packet loss, if there are any.
    ///
    /// # Errors
    /// Fails if nft fails.
    pub fn heal(&self) -> Result<()> {
        self.names().iter().try_for_each(|node| self.nft(node, "table inet fault {}\ndelete table inet fault\n"))
    }

    /// Drops a node's inbound packets that match an nftables expression, until [`Sandbox::heal`].
    ///
    /// # Errors
    /// Fails if nft fails.
    pub fn drop_inbound(&self, node: &str, which: &str) -> Result<()> {
        self.nft(
            node,
            &format!("table inet fault {{ chain inward {{ type filter hook input priority raw; {which} drop; }}\n}}\n"),
        )
    }

    fn nft(&self, node: &str, lines: &str) -> Result<()> {
        let program = Program::new(Path::new("ip"), &format!("netns exec mesh-{}-{node} nft -f -", self.name));
        program.input(lines).run()?.prints(&[]).map(drop)
    }

    fn ip(&self, node: &str) -> Result<String> {
        let ip: IpAddr = self.access(node)?.server.ip();
        Ok(ip.to_string())
    }

    /// Finds the control process that uses this node's data directory.
    fn control(&self, node: &str) -> Result<Pid> {
        let dir = self.node_dir(node).join("data").display().to_string();
        let mut found = Vec::new();
        for entry in fs::read_dir("/proc")?.flatten() {
            let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok()) else { continue };
            let line = fs::read(entry.path().join("cmdline")).unwrap_or_default();
            let args: Vec<_> = line.split(|byte| *byte == 0).map(String::from_utf8_lossy).collect();
            let runs = args.get(1).is_some_and(|arg| matches!(arg.as_ref(), "up" | "join"));
            if runs && args.iter().any(|arg| *arg == dir) {
                found.push(Pid::from_raw(pid));
            }
        }
        ensure!(found.len() == 1, "{node} has {} control processes", found.len());
        Ok(found[0])
    }
}
