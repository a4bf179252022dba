//! Follows `examples/patroni`, and cuts the power of the primary's node while a client writes.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use cluster::{Sandbox, commands, eventually, step, uptime};
use testkit::databases::patroni_image;
use testkit::ledger::{self, Ledger, SELECT_IDS};

use super::{LIMIT, Site};

const IMAGE: &str = "example.local/patroni:1";

/// Waits until the client has written for a few more seconds.
fn wait_for_writes(ledger: &Ledger) -> Result<()> {
    let since = uptime()? + 3.0;
    eventually("the client writes", LIMIT, || Ok(ledger.writes_since(since)?)).map(drop)
}

#[test]
fn primary_loses_power_but_no_acknowledged_write() {
    let site = Site::new(Sandbox::with_disks("patroni", 3).unwrap());
    site.sandbox.import("patroni", patroni_image(IMAGE).unwrap()).unwrap();
    let ledger = Ledger::create(&site.sandbox.root().join("ledger")).unwrap();

    step("examples/patroni", || {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let readme = fs::read_to_string(root.join("examples/patroni/README.md"))?;
        commands(&readme).iter().try_for_each(|command| command.run(&site.kubectl(), &root))
    });

    let password = site.run("-n patroni get secret postgres -o 'go-template={{.data.superuser | base64decode}}'");
    let connection = format!("host=postgres.patroni user=postgres password={}", password.unwrap());
    let query = |sql: &str| format!("exec client -- psql '{connection}' -Atc '{sql}'");

    let primary = step("a client writes through the Service", || {
        let primary = site.run("-n patroni get pods -l role=master -o jsonpath={.items[0].spec.nodeName}")?;
        site.avoid(&primary);

        let client = ledger.client_pod(IMAGE, &site.via.borrow(), &connection);
        site.kubectl().prints("apply -f -", &client.to_string(), &[])?;
        wait_for_writes(&ledger)?;
        Ok(primary)
    });

    step("a standby takes over with every acknowledged write", || {
        site.sandbox.chaos(&format!("power-cut {primary}"))?;
        wait_for_writes(&ledger)?;

        let writes = ledger.writes_since(0.0)?;
        let lost = ledger::missing(&writes, &site.run(&query(SELECT_IDS))?);
        ensure!(lost.is_empty(), "{lost:?}");

        println!("{} writes; down for {:.1} s", writes.len(), ledger::longest_gap(&writes));
        Ok(())
    });

    step("the old primary returns as a standby", || {
        site.sandbox.chaos("heal")?;
        site.becomes(&query("SELECT state FROM pg_stat_replication"), &["streaming\nstreaming"])
    });
}
