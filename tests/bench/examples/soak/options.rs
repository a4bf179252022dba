//! The command line of `cargo xtask soak`. xtask includes this file to check it before the build, so it may depend
//! only on clap.

/// Inject faults into five local nodes for hours while clients write, read and watch, then check what the clients
/// observed
#[derive(clap::Parser)]
#[command(bin_name = "cargo xtask soak")]
pub(crate) struct Options {
    /// Number of nodes, without --sites. Three are needed to survive a failure
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(3..))]
    nodes: u16,
    /// Hours of fault injection, at about one fault per minute. May be fractional
    #[arg(long, default_value_t = 1.0)]
    pub(crate) hours: f64,
    /// Random seed. The same seed produces the same faults
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Number of leader kills before the faults, to measure failover
    #[arg(long, default_value_t = 32)]
    pub(crate) kills: usize,
    /// Number of power losses before the faults, to measure endpoint withdrawal
    #[arg(long, default_value_t = 20)]
    pub(crate) machines: usize,
    /// Put the nodes at sites, as `mesh dev up --sites` does, and also reset NATs and kill relays. The cluster needs
    /// two relays to survive that, for example public:3,home:2,strict:1
    #[arg(long, value_name = "KIND:NODES")]
    pub(crate) sites: Option<String>,
    /// Inject only these faults, once each and in this order, and skip the measurements. An unknown name lists them all
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    #[arg(conflicts_with_all = ["hours", "kills", "machines"])]
    pub(crate) faults: Option<Vec<String>>,
    /// Inject no faults for --hours, and skip the measurements. The run fails if a node is ejected
    #[arg(long, conflicts_with_all = ["faults", "kills", "machines"])]
    pub(crate) no_faults: bool,
    /// With --no-faults, drop this percentage of the packets on every link between nodes
    #[arg(long, value_name = "PERCENT", requires = "no_faults", value_parser = clap::value_parser!(u8).range(1..100))]
    pub(crate) loss: Option<u8>,
}

impl Options {
    /// Returns the flags for `mesh dev up`. With their own disks, the nodes do not report the host's free space.
    pub(crate) fn cluster_flags(&self) -> String {
        match &self.sites {
            Some(sites) => format!("--sites {sites} --disks"),
            None => format!("--nodes {} --disks", self.nodes),
        }
    }
}
