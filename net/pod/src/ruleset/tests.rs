//! Tests the monitor against the kernel. Requires root.

use tokio::runtime::Runtime;
use tokio::time::timeout;

use super::*;
use crate::services::Nft;
use crate::testing::lab::Machine;

/// How long a report may take on a busy machine.
const REPORT_LIMIT: Duration = Duration::from_secs(10);

const TABLES: &str = "table inet mesh { chain a { accept; }; set s { type ipv4_addr; }; }
                      table inet mesh_policies { chain a { accept; }; }";

struct Watched {
    monitor: RulesetMonitor,
    machine: Machine,
    runtime: Runtime,
}

impl Watched {
    fn start() -> Self {
        let machine = Machine::new();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let monitor = machine.run(|| runtime.block_on(async { RulesetMonitor::open().unwrap() }));
        Self { monitor, machine, runtime }
    }

    fn write_own(&self, text: &str) {
        self.machine.run(|| self.runtime.block_on(Nft::default().run(&format!("{text}\n"))).unwrap());
    }

    fn write_foreign(&self, command: &str) {
        self.machine.shell(&format!("nft '{command}'"));
    }

    fn report(&mut self) -> Vec<Part> {
        let changed = self.runtime.block_on(async { timeout(REPORT_LIMIT, self.monitor.changed()).await });
        Vec::from_iter(changed.unwrap().unwrap())
    }

    /// Asserts that nothing is pending, by causing a report that would include it.
    fn assert_quiet(&mut self) {
        self.write_foreign("table ip mesh_strays; delete table ip mesh_strays");
        assert_eq!(self.report(), [Part::Strays]);
    }
}

#[test]
fn reports_the_parts_that_another_program_changed_as_root() {
    let mut watched = Watched::start();
    watched.write_own(TABLES);

    for (command, expected) in [
        ("add element inet mesh s { 192.0.2.1 }", &[Part::Services][..]),
        ("flush chain inet mesh_policies a", &[Part::Policies]),
        ("delete chain inet mesh a", &[Part::Services]),
        ("table ip filter { chain DOCKER-USER { }; }", &[Part::Docker]),
        ("add rule ip filter DOCKER-USER return", &[Part::Docker]),
        ("flush ruleset", &[Part::Services, Part::Policies, Part::Docker]),
    ] {
        watched.write_foreign(command);
        assert_eq!(watched.report(), expected, "{command}");
    }
}

#[test]
fn ignores_own_writes_and_other_tables_as_root() {
    let mut watched = Watched::start();

    watched.write_own(TABLES);
    watched.write_own("delete table inet mesh");
    watched.write_foreign("table ip mesh; table inet mesh2; table ip filter { chain INPUT { accept; }; }");
    watched.write_foreign("delete table ip filter");

    watched.assert_quiet();
}

#[test]
fn lost_notifications_are_reported_once_as_a_change_of_everything_as_root() {
    let mut watched = Watched::start();
    setsockopt(watched.monitor.socket.get_ref(), sockopt::RcvBuf, &0).unwrap();

    let ports: Vec<String> = (1..2000).map(|port| port.to_string()).collect();
    let ports = ports.join(",");
    watched.write_foreign(&format!("table ip other {{ set s {{ type inet_service; elements = {{ {ports} }}; }}; }}"));
    assert_eq!(watched.report(), Part::ALL);

    setsockopt(watched.monitor.socket.get_ref(), sockopt::RcvBufForce, &BUFFER_BYTES).unwrap();
    watched.assert_quiet();
}

#[test]
fn reports_keep_their_distance_as_root() {
    let mut watched = Watched::start();

    let started = Instant::now();
    for _ in 0..3 {
        watched.assert_quiet();
    }
    assert!(started.elapsed() >= 2 * REPORT_INTERVAL);
}
