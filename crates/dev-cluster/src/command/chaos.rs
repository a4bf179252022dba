//! `mesh chaos`: injects, lists and heals faults.

use anyhow::Result;
use api_json::json;
use cli_common::legacy_json::{self as fields, with_both_names};
use cli_common::signal::interruption;
use cli_common::text::{Output, age, table};
use node_base::handles::unix_now;
use tokio::time::sleep;

use crate::chaos::flags::{ChaosCommand, Cluster, FaultTarget};
use crate::chaos::run;
use crate::chaos::{Chaos, Fault, Kind, Target, forwarder, same};

/// The message for a cluster with no active faults.
const NO_FAULTS: &str = "no active faults";

/// Runs a `mesh chaos` subcommand.
pub async fn run(command: ChaosCommand) -> Result<()> {
    match command {
        ChaosCommand::Fault(command) => {
            let (kind, at) = command.fault();
            inject(kind, at).await
        }
        ChaosCommand::ResetNat { node, cluster } => {
            let chaos = open(&cluster)?;
            let node = chaos.target().name_of(&node)?;
            chaos.target().reset_nat(&node)?;
            cluster.output.print(&json!({ "node": node }), format_args!("{node}: its NAT forgot all mappings"))
        }
        ChaosCommand::KillRelay { to, at } => {
            let chaos = open(&at.cluster)?;
            let to = to.map(|peer| chaos.target().name_of(&peer)).transpose()?;
            let relay = chaos.target().relay_of(&chaos.target().name_of(&at.node)?, to.as_deref()).await?;
            inject(Kind::Kill { only: None }, FaultTarget { node: relay, ..at }).await
        }
        ChaosCommand::Heal { node, cluster } => heal(&open(&cluster)?, node.as_deref(), cluster.output),
        ChaosCommand::Status { cluster } => status(&open(&cluster)?, cluster.output),
        ChaosCommand::Forward { namespace, links } => forwarder::run(&namespace, &links).await,
        ChaosCommand::Run(args) => run::run(open(&args.cluster)?, args).await,
    }
}

fn open(cluster: &Cluster) -> Result<Chaos> {
    Ok(Chaos::of(Target::choose(&cluster.name, cluster.compose.as_deref(), cluster.yes_break_it)?))
}

async fn inject(kind: Kind, at: FaultTarget) -> Result<()> {
    let chaos = open(&at.cluster)?;
    let since = unix_now();
    let until = at.period.map(|period| since.saturating_add(i64::try_from(period.as_secs()).unwrap_or(i64::MAX)));
    let fault = Fault { node: chaos.target().name_of(&at.node)?, kind: with_full_names(kind, &chaos)?, since, until };

    // Install the signal handlers first, so that Ctrl-C always heals the fault.
    let interrupt = at.period.map(|period| Ok::<_, anyhow::Error>((period, interruption()?))).transpose()?;

    let injected = chaos.begin(&fault);
    if injected.is_err() {
        // The fault may have been recorded and partly applied.
        let _ = chaos.heal(|active| same(active, &fault));
        return injected;
    }

    let output = at.cluster.output;
    let Some((period, interrupt)) = interrupt else {
        return output.print(
            &with_both_names(&fault, fields::CHAOS)?,
            format_args!("{}: {} until {}", fault.node, fault.kind, chaos.target().command("heal")),
        );
    };

    output.print(
        &with_both_names(&fault, fields::CHAOS)?,
        format_args!("{}: {} for {period:?}; press Ctrl-C to heal it early", fault.node, fault.kind),
    )?;

    tokio::select! {
        () = sleep(period) => {}
        () = interrupt => {}
    }

    chaos.heal(|active| same(active, &fault))?;
    if output == Output::Table {
        println!("{}", healed(&fault));
    }
    Ok(())
}

/// Expands node numbers in the fault to full names.
fn with_full_names(mut kind: Kind, chaos: &Chaos) -> Result<Kind> {
    if let Kind::Partition(cut) | Kind::Loss { cut, .. } | Kind::Delay { cut, .. } | Kind::Bandwidth { cut, .. } =
        &mut kind
    {
        cut.from = cut.from.iter().map(|node| chaos.target().name_of(node)).collect::<Result<_>>()?;
    }
    Ok(kind)
}

fn healed(fault: &Fault) -> String {
    format!("{}: {} healed", fault.node, fault.kind.name())
}

fn heal(chaos: &Chaos, node: Option<&str>, output: Output) -> Result<()> {
    let node = node.map(|node| chaos.target().name_of(node)).transpose()?;
    let faults = chaos.heal(|fault| node.as_ref().is_none_or(|node| *node == fault.node))?;

    let message = match faults.as_slice() {
        [] => NO_FAULTS.to_owned(),
        faults => faults.iter().map(healed).collect::<Vec<_>>().join("\n"),
    };
    output.print(&with_both_names(&faults, fields::CHAOS)?, message)
}

fn status(chaos: &Chaos, output: Output) -> Result<()> {
    let faults = chaos.faults()?;
    if faults.is_empty() {
        return output.print(&faults, NO_FAULTS);
    }

    let now = unix_now();
    let rows = faults.iter().map(|fault| {
        let ends = fault.until.map_or_else(|| chaos.target().command("heal"), |until| age(until - now));
        vec![fault.node.clone(), fault.kind.to_string(), age(now - fault.since), ends]
    });
    output.print(&with_both_names(&faults, fields::CHAOS)?, table(&["NODE", "FAULT", "AGE", "ENDS"], rows))
}
